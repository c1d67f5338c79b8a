// Each function of the header, called with NULL, with nonsense, or at the wrong time.

#include "check.h"
#include <sys/wait.h>

#define NO_NULL(call) FAILS(call, RINGLITE_MISUSE, "is NULL")
#define REFUSED(call, words) FAILS(call, RINGLITE_MISUSE, words)

static void null_for_settings_and_nodes(ringlite_node *node) {
    ringlite_settings *settings = (void *)1;
    ringlite_node *other = (void *)1;
    char *status = (void *)1;
    NO_NULL(ringlite_settings_new(NULL, &settings));
    CHECK(settings == NULL);
    NO_NULL(ringlite_settings_new("other", NULL));
    OK(ringlite_settings_new("other", &settings));
    NO_NULL(ringlite_settings_set(NULL, "id", "1"));
    NO_NULL(ringlite_settings_set(settings, NULL, "1"));
    NO_NULL(ringlite_settings_set(settings, "id", NULL));
    NO_NULL(ringlite_node_start(NULL, &other));
    NO_NULL(ringlite_node_start(settings, NULL));
    NO_NULL(ringlite_node_wait_for_leader(NULL, 0, NULL));
    NO_NULL(ringlite_node_status(NULL, &status));
    NO_NULL(ringlite_node_status(node, NULL));
    NO_NULL(ringlite_node_stop(NULL));
    CHECK(!other && !status && !ringlite_node_address(NULL) && !ringlite_node_address(node));
    ringlite_settings_free(settings);
    ringlite_settings_free(NULL);
    ringlite_node_free(NULL);
    ringlite_text_free(NULL);
}

static void null_for_connections(ringlite_node *node, ringlite_connection *db) {
    ringlite_connection *other;
    ringlite_rows *rows;
    ringlite_value value = ringlite_blob(NULL, 1);
    NO_NULL(ringlite_open(NULL, "app", &other));
    NO_NULL(ringlite_open(node, NULL, &other));
    NO_NULL(ringlite_open(node, "app", NULL));
    NO_NULL(run(NULL, "DELETE FROM t"));
    NO_NULL(run(db, NULL));
    NO_NULL(ringlite_execute(db, "INSERT INTO t VALUES (?)", NULL, 1, NULL));
    NO_NULL(ringlite_execute(db, "INSERT INTO t VALUES (?)", &value, 1, NULL));
    NO_NULL(ringlite_query(NULL, "SELECT 1", NULL, 0, &rows));
    NO_NULL(ringlite_query(db, NULL, NULL, 0, &rows));
    NO_NULL(ringlite_query(db, "INSERT INTO t VALUES (1)", NULL, 0, NULL));
    NO_NULL(ringlite_execute_script(NULL, ""));
    NO_NULL(ringlite_execute_script(db, NULL));
    NO_NULL(ringlite_begin(NULL));
    NO_NULL(ringlite_commit(NULL));
    NO_NULL(ringlite_rollback(NULL));
    NO_NULL(ringlite_reset_session(NULL));
    NO_NULL(ringlite_interrupt(NULL));
    NO_NULL(ringlite_set_read_level(NULL, RINGLITE_READ_LOCAL));
    NO_NULL(ringlite_position(db, NULL));
    NO_NULL(ringlite_read_after(db, NULL));
    NO_NULL(ringlite_backup(NULL, "copy"));
    NO_NULL(ringlite_backup(db, NULL));
    CHECK(!ringlite_in_transaction(NULL) && integer(db, "SELECT count(*) FROM t") == 0);
    ringlite_close(NULL);
}

static void null_for_statements_and_rows(ringlite_connection *db) {
    ringlite_statement *statement;
    ringlite_rows *rows;
    ringlite_value value;
    NO_NULL(ringlite_prepare(NULL, "SELECT 1", &statement));
    NO_NULL(ringlite_prepare(db, NULL, &statement));
    NO_NULL(ringlite_prepare(db, "SELECT 1", NULL));
    OK(ringlite_prepare(db, "SELECT 1", &statement));
    NO_NULL(ringlite_statement_bind(NULL, 1, ringlite_null()));
    NO_NULL(ringlite_statement_execute(NULL, NULL));
    NO_NULL(ringlite_statement_query(NULL, &rows));
    NO_NULL(ringlite_statement_query(statement, NULL));
    CHECK(!ringlite_statement_parameter_count(NULL));
    CHECK(!ringlite_statement_parameter_number(NULL, ":a"));
    CHECK(!ringlite_statement_parameter_number(statement, NULL));
    OK(ringlite_statement_query(statement, &rows));
    NO_NULL(ringlite_rows_get(NULL, 0, 0, &value));
    NO_NULL(ringlite_rows_get(rows, 0, 0, NULL));
    CHECK(!ringlite_rows_count(NULL) && !ringlite_rows_column_count(NULL));
    CHECK(!ringlite_rows_column_name(NULL, 0) && !ringlite_rows_column_name(rows, 1));
    REFUSED(ringlite_rows_get(rows, 1, 0, &value), "1 rows of 1 columns");
    REFUSED(ringlite_rows_get(rows, 0, SIZE_MAX, &value), "1 rows of 1 columns");
    ringlite_rows_free(rows);
    ringlite_rows_free(NULL);
    ringlite_statement_free(statement);
    ringlite_statement_free(NULL);
}

static void nonsense(ringlite_connection *db) {
    ringlite_settings *settings;
    ringlite_node *node;
    REFUSED(ringlite_settings_new("", &settings), "empty");
    OK(ringlite_settings_new("data", &settings));
    REFUSED(ringlite_settings_set(settings, "colour", "red"), "no setting");
    REFUSED(ringlite_settings_set(settings, "id", "one"), "id cannot be \"one\"");
    FAILS(ringlite_node_start(settings, &node), RINGLITE_NODE_FAILED, "data");
    OK(ringlite_settings_set(settings, "id", "0"));
    REFUSED(ringlite_node_start(settings, &node), "from 1");
    ringlite_settings_free(settings);

    const char *insert = "INSERT INTO t VALUES (?)";
    ringlite_value values[] = {{.type = 77}, ringlite_text("\xff"), ringlite_blob("", -1)};
    REFUSED(ringlite_execute(db, insert, &values[0], 1, NULL), "not a value type");
    REFUSED(ringlite_execute(db, insert, &values[1], 1, NULL), "as a blob");
    REFUSED(ringlite_execute(db, insert, &values[2], 1, NULL), "length");
    REFUSED(run(db, insert), "takes 1 parameters, and 0");
    REFUSED(run(db, "SELECT '\xff'"), "UTF-8");
    REFUSED(run(db, " -- nothing"), "no statement");
    REFUSED(run(db, "DELETE FROM t; DELETE FROM t"), "script");
    REFUSED(ringlite_set_read_level(db, -1), "not a read level");
    REFUSED(ringlite_read_after(db, "17"), "position is invalid");
    REFUSED(ringlite_set_log(0, NULL, NULL), "not a log level");
    FAILS(run(db, "SELEC"), RINGLITE_ERROR, "syntax error");
    FAILS(run(db, "SELECT 1"), RINGLITE_ERROR, "rows");
    FAILS(ringlite_backup(db, "missing/copy"), RINGLITE_ERROR, "missing/copy");
}

static void wrong_orders(ringlite_node *node, ringlite_connection *db) {
    REFUSED(ringlite_commit(db), "no transaction");
    OK(ringlite_rollback(db));
    OK(ringlite_interrupt(db));
    OK(ringlite_execute_script(db, "BEGIN"));
    REFUSED(ringlite_begin(db), "already open");
    OK(ringlite_commit(db));

    ringlite_connection *closed;
    ringlite_statement *statement;
    OK(ringlite_open(node, "app", &closed));
    OK(ringlite_prepare(closed, "INSERT INTO t VALUES (?)", &statement));
    REFUSED(ringlite_statement_execute(statement, NULL), "parameter 1 has no value");
    REFUSED(ringlite_statement_bind(statement, 0, ringlite_null()), "counted from 1");
    REFUSED(ringlite_statement_bind(statement, 2, ringlite_null()), "counted from 1");
    OK(ringlite_statement_bind(statement, 1, ringlite_null()));
    ringlite_close(closed);
    REFUSED(ringlite_statement_execute(statement, NULL), "closed");
    ringlite_statement_free(statement);
}

static void the_child_of_a_fork(ringlite_node *node, ringlite_connection *db) {
    int status;
    if (fork() == 0) {
        alarm(60);
        ringlite_settings *settings;
        ringlite_node *own;
        REFUSED(run(db, "DELETE FROM t"), "forked");
        REFUSED(ringlite_interrupt(db), "forked");
        REFUSED(ringlite_node_stop(node), "forked");
        OK(ringlite_settings_new("child", &settings));
        REFUSED(ringlite_node_start(settings, &own), "forked");
        ringlite_close(db);
        ringlite_node_free(node);
        _exit(0);
    }
    CHECK(wait(&status) > 0 && status == 0);
    OK(run(db, "INSERT INTO t VALUES (1)"));
}

static void behind_the_end_of_the_node(ringlite_node *node, ringlite_connection *db) {
    ringlite_rows *rows, *none;
    ringlite_connection *other;
    ringlite_value value;
    char *status;
    OK(ringlite_query(db, "SELECT 'kept'", NULL, 0, &rows));
    OK(ringlite_begin(db));
    OK(ringlite_node_stop(node));
    OK(ringlite_node_stop(node));
    FAILS(ringlite_open(node, "app", &other), RINGLITE_STOPPED, "stopped");
    FAILS(ringlite_node_status(node, &status), RINGLITE_STOPPED, "stopped");
    FAILS(ringlite_node_wait_for_leader(node, 10, NULL), RINGLITE_STOPPED, "stopped");
    ringlite_node_free(node);
    FAILS(ringlite_commit(db), RINGLITE_STOPPED, "stopped");
    FAILS(ringlite_query(db, "SELECT 1", NULL, 0, &none), RINGLITE_STOPPED, "stopped");
    FAILS(ringlite_backup(db, "copy"), RINGLITE_STOPPED, "stopped");
    // The directory is free, although a connection is left.
    ringlite_node_free(start_alone("data"));
    ringlite_close(db);
    OK(ringlite_rows_get(rows, 0, 0, &value));
    CHECK(strcmp(value.bytes, "kept") == 0);
    ringlite_rows_free(rows);
}

int main(void) {
    ringlite_node *node = start_alone("data");
    ringlite_connection *db;
    OK(ringlite_open(node, "app", &db));
    OK(run(db, "CREATE TABLE t (a)"));
    null_for_settings_and_nodes(node);
    null_for_connections(node, db);
    null_for_statements_and_rows(db);
    nonsense(db);
    wrong_orders(node, db);
    the_child_of_a_fork(node, db);
    behind_the_end_of_the_node(node, db);
    puts("each wrong call was refused");
}
