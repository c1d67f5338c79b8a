// Each function of the header, called as it should be.

#include "check.h"
#include <execinfo.h>
#include <glob.h>
#include <math.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/syscall.h>

static const char ENDLESS[] =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

static void values_come_back_as_they_were(ringlite_connection *db) {
    ringlite_value given[] = {
        ringlite_null(),        ringlite_integer(INT64_MIN), ringlite_real(-0.25),
        ringlite_text("größe"), ringlite_blob("\0\xff", 2),  ringlite_blob(NULL, 0),
        ringlite_text(""),      ringlite_text(NULL)};
    ringlite_rows *rows;
    OK(ringlite_query(db, "SELECT ? AS first, ?, ?, ?, ?, ?, ?, ?", given, 8, &rows));
    CHECK(ringlite_rows_count(rows) == 1 && ringlite_rows_column_count(rows) == 8);
    CHECK(strcmp(ringlite_rows_column_name(rows, 0), "first") == 0);
    for (size_t column = 0; column < 8; column++) {
        ringlite_value got, sent = given[column];
        OK(ringlite_rows_get(rows, 0, column, &got));
        CHECK(got.type == sent.type && got.integer == sent.integer && got.real == sent.real);
        CHECK(got.size == sent.size && (!got.size || !memcmp(got.bytes, sent.bytes, got.size)));
        CHECK(got.type != RINGLITE_TEXT || got.bytes[got.size] == 0);
    }
    ringlite_rows_free(rows);
}

static void edge_values_keep_their_bits(ringlite_connection *db) {
    ringlite_value with_nul = ringlite_blob("a\0b\r\n\0", 6);
    with_nul.type = RINGLITE_TEXT;
    ringlite_value given[] = {with_nul, ringlite_integer(INT64_MAX), ringlite_real(-0.0),
                              ringlite_real(5e-324), ringlite_real(-INFINITY)};
    OK(run(db, "CREATE TABLE edges (value)"));
    for (size_t at = 0; at < sizeof given / sizeof *given; at++) {
        ringlite_rows *rows;
        ringlite_value got, sent = given[at];
        OK(ringlite_execute(db, "REPLACE INTO edges (rowid, value) VALUES (1, ?)", &sent, 1, NULL));
        OK(ringlite_query(db, "SELECT value FROM edges", NULL, 0, &rows));
        OK(ringlite_rows_get(rows, 0, 0, &got));
        CHECK(got.type == sent.type && got.integer == sent.integer);
        CHECK(!memcmp(&got.real, &sent.real, sizeof got.real));
        CHECK(got.size == sent.size && (!got.size || !memcmp(got.bytes, sent.bytes, got.size)));
        ringlite_rows_free(rows);
    }
}

static void a_statement_runs_again_with_other_values(ringlite_connection *db) {
    ringlite_statement *insert, *select;
    ringlite_changes changes;
    OK(ringlite_prepare(db, "INSERT INTO t VALUES (:id, :name)", &insert));
    OK(ringlite_prepare(db, "SELECT id FROM t WHERE name = ?", &select));
    CHECK(integer(db, "SELECT count(*) FROM t") == 0);
    CHECK(ringlite_statement_parameter_count(insert) == 2);
    CHECK(ringlite_statement_parameter_number(insert, ":name") == 2);
    char name[] = "tea";
    OK(ringlite_statement_bind(insert, 2, ringlite_text(name)));
    name[0] = 's';
    for (int id = 5; id < 8; id++) {
        OK(ringlite_statement_bind(insert, 1, ringlite_integer(id)));
        OK(ringlite_statement_execute(insert, &changes));
        CHECK(changes.count == 1 && changes.last_insert_rowid == id);
    }
    FAILS(ringlite_statement_execute(insert, NULL), RINGLITE_CONSTRAINT, "UNIQUE");
    CHECK(ringlite_error_sqlite_code() == 1555);
    ringlite_rows *rows;
    OK(ringlite_statement_bind(select, 1, ringlite_text("tea")));
    OK(ringlite_statement_query(select, &rows));
    CHECK(ringlite_rows_count(rows) == 3);
    ringlite_rows_free(rows);
    ringlite_statement_free(insert);
    ringlite_statement_free(select);
    FAILS(ringlite_prepare(db, "DELETE FROM missing", &insert), RINGLITE_ERROR, "no such table");
    OK(ringlite_execute(db, "DELETE FROM t", NULL, 0, &changes));
    CHECK(changes.count == 3);
}

static void a_transaction_is_whole_or_nothing(ringlite_connection *db, ringlite_connection *other) {
    OK(ringlite_begin(db));
    OK(run(db, "INSERT INTO t VALUES (1, 'a')"));
    CHECK(ringlite_in_transaction(db) && integer(db, "SELECT count(*) FROM t") == 1);
    CHECK(integer(other, "SELECT count(*) FROM t") == 0);
    OK(ringlite_rollback(db));
    OK(run(db, "CREATE TEMP TABLE own (a)"));
    OK(ringlite_begin(db));
    OK(run(db, "INSERT INTO t VALUES (1, 'a')"));
    OK(ringlite_reset_session(db));
    CHECK(ringlite_in_transaction(db));
    OK(ringlite_rollback(db));
    OK(run(db, "DROP TABLE own"));
    OK(ringlite_begin(db));
    OK(run(db, "INSERT INTO t VALUES (2, 'a')"));
    OK(ringlite_commit(db));
    CHECK(!ringlite_in_transaction(db) && integer(other, "SELECT sum(id) FROM t") == 2);

    OK(ringlite_begin(db));
    FAILS(run(db, "INSERT OR ROLLBACK INTO t VALUES (2, 'a')"), RINGLITE_CONSTRAINT, "UNIQUE");
    FAILS(run(db, "INSERT INTO t VALUES (3, 'a')"), RINGLITE_RETRY, "earlier error");
    FAILS(ringlite_commit(db), RINGLITE_RETRY, "earlier error");
    FAILS(ringlite_execute_script(db, "BEGIN; DELETE FROM t; SELECT x"), RINGLITE_ERROR, "column");
    CHECK(!ringlite_in_transaction(db) && integer(db, "SELECT sum(id) FROM t") == 2);
}

static void a_batch_is_whole_or_nothing(ringlite_connection *db) {
    ringlite_value left = ringlite_integer(1), got;
    ringlite_batch_statement statements[] = {
        {.sql = "INSERT INTO orders VALUES ('tea')"},
        {.sql = "UPDATE stock SET count = count - 1 WHERE count >= ?",
         .values = &left,
         .count = 1,
         .requires_changes = true,
         .changes = 1},
        {.sql = "SELECT count FROM stock"}};
    ringlite_batch_result results[3];
    size_t failed;
    OK(ringlite_execute_script(db, "CREATE TABLE orders (item); "
                                   "CREATE TABLE stock AS SELECT 1 AS count"));
    OK(ringlite_batch(db, statements, 3, results, &failed));
    CHECK(failed == 3 && !results[0].rows && results[0].changes.last_insert_rowid == 1);
    OK(ringlite_rows_get(results[2].rows, 0, 0, &got));
    CHECK(results[1].changes.count == 1 && got.type == RINGLITE_INTEGER && got.integer == 0);
    ringlite_rows_free(results[2].rows);
    FAILS(ringlite_batch(db, statements, 3, results, &failed), RINGLITE_CONSTRAINT, "must be 1");
    CHECK(ringlite_error_sqlite_code() == RINGLITE_CODE_CHANGES_DIFFER);
    CHECK(failed == 1 && !results[2].rows && integer(db, "SELECT count(*) FROM orders") == 1);
    statements[2].sql = NULL;
    FAILS(ringlite_batch(db, statements, 3, NULL, &failed), RINGLITE_MISUSE, "NULL");
    CHECK(failed == 2);
    OK(ringlite_batch(db, NULL, 0, NULL, NULL));
}

static atomic_bool has_ended;

static void *run_endless(void *db) {
    ringlite_rows *rows;
    CHECK(strcmp(ringlite_error_message(), "") == 0);
    FAILS(ringlite_query(db, ENDLESS, NULL, 0, &rows), RINGLITE_INTERRUPTED, "interrupted");
    has_ended = true;
    return NULL;
}

static void another_thread_stops_a_statement(ringlite_connection *db) {
    pthread_t thread;
    has_ended = false;
    CHECK(pthread_create(&thread, NULL, run_endless, db) == 0);
    AWAIT(ringlite_interrupt(db) == RINGLITE_OK && has_ended);
    pthread_join(thread, NULL);
    CHECK(integer(db, "SELECT 7") == 7);
}

static void *insert_many(void *db) {
    for (int count = 0; count < 25; count++)
        OK(run(db, "INSERT INTO t (name) VALUES ('shared')"));
    return NULL;
}

static void threads_share_a_connection(ringlite_connection *db) {
    pthread_t threads[4];
    for (int at = 0; at < 4; at++)
        CHECK(pthread_create(&threads[at], NULL, insert_many, db) == 0);
    for (int at = 0; at < 4; at++)
        pthread_join(threads[at], NULL);
    CHECK(integer(db, "SELECT count(*) FROM t WHERE name = 'shared'") == 100);
}

static void *lose_transaction(void *db) {
    char sql[200];
    sprintf(sql, "INSERT INTO t (name) %s", ENDLESS);
    FAILS(run(db, sql), RINGLITE_INTERRUPTED, "interrupted");
    OK(ringlite_rollback(db));
    return NULL;
}

static atomic_long waiting_thread;

static void *insert_in_lost_transaction(void *db) {
    waiting_thread = syscall(SYS_gettid);
    FAILS(run(db, "INSERT INTO t (name) VALUES ('late')"), RINGLITE_RETRY, "earlier error");
    return NULL;
}

static bool is_blocked(long thread) {
    char path[64], state = 0;
    sprintf(path, "/proc/self/task/%ld/stat", thread);
    FILE *file = fopen(path, "r");
    CHECK(file && fscanf(file, "%*d %*s %c", &state) == 1);
    fclose(file);
    return state == 'S';
}

// The first thread usually rolls back before the others get the connection.
static void waiting_threads_fail_with_their_transaction(ringlite_connection *db) {
    pthread_t threads[4];
    OK(ringlite_begin(db));
    clock_t start = clock();
    CHECK(pthread_create(&threads[0], NULL, lose_transaction, db) == 0);
    // Only the endless statement uses this much processor time.
    AWAIT(clock() - start > CLOCKS_PER_SEC / 2);
    for (int at = 1; at < 4; at++) {
        waiting_thread = 0;
        CHECK(pthread_create(&threads[at], NULL, insert_in_lost_transaction, db) == 0);
        AWAIT(waiting_thread && is_blocked(waiting_thread));
    }
    OK(ringlite_interrupt(db));
    for (int at = 0; at < 4; at++)
        pthread_join(threads[at], NULL);
    CHECK(integer(db, "SELECT count(*) FROM t WHERE name = 'late'") == 0);
}

static void use(ringlite_node *node, const char *database) {
    ringlite_connection *db, *other;
    OK(ringlite_open(node, database, &db));
    OK(ringlite_open(node, database, &other));
    OK(ringlite_execute_script(db, "SELECT 1; CREATE TABLE t (id INTEGER PRIMARY KEY, name);"));
    values_come_back_as_they_were(db);
    edge_values_keep_their_bits(db);
    a_statement_runs_again_with_other_values(db);
    a_transaction_is_whole_or_nothing(db, other);
    a_batch_is_whole_or_nothing(db);
    another_thread_stops_a_statement(db);
    threads_share_a_connection(db);
    waiting_threads_fail_with_their_transaction(db);
    OK(ringlite_backup(db, database));
    CHECK(access(database, R_OK) == 0);

    OK(ringlite_begin(db));
    OK(run(db, "DELETE FROM t"));
    ringlite_close(db);
    OK(run(other, "INSERT INTO t (name) VALUES ('behind it')"));
    CHECK(integer(other, "SELECT count(*) FROM t") == 102);
    ringlite_close(other);
}

static void a_transaction_is_lost_with_its_leader(ringlite_node *leader, ringlite_node *follower) {
    ringlite_connection *db;
    OK(ringlite_open(follower, "at-follower", &db));
    OK(ringlite_begin(db));
    OK(run(db, "INSERT INTO t (name) VALUES ('lost')"));
    OK(ringlite_node_stop(leader));
    FAILS(run(db, "INSERT INTO t (name) VALUES ('lost')"), RINGLITE_RETRY, "leader has changed");
    FAILS(run(db, "INSERT INTO t (name) VALUES ('lost')"), RINGLITE_RETRY, "earlier error");
    OK(ringlite_rollback(db));
    CHECK(integer(db, "SELECT count(*) FROM t WHERE name = 'lost'") == 0);
    ringlite_close(db);
}

static void count_line(void *count, int level, const char *line) {
    CHECK(level >= RINGLITE_LOG_ERROR && level <= RINGLITE_LOG_INFO && !strchr(line, '\n'));
    // A panic reaches the border only if the stack can be unwound within the library.
    void *frames[6];
    CHECK(backtrace(frames, 6) == 6);
    *(atomic_int *)count += strstr(line, "node{id=2}: ") == line;
}

static int threads_of_nodes(void) {
    glob_t found;
    int count = 0;
    CHECK(glob("/proc/self/task/*/comm", 0, NULL, &found) == 0);
    for (size_t at = 0; at < found.gl_pathc; at++) {
        char name[32] = "";
        FILE *file = fopen(found.gl_pathv[at], "r");
        // One that has ended meanwhile has no name.
        count += file && fgets(name, sizeof name, file) && strstr(name, "ringlite") == name;
        if (file)
            fclose(file);
    }
    globfree(&found);
    return count;
}

static size_t descriptors(void) {
    glob_t found;
    CHECK(glob("/proc/self/fd/*", 0, NULL, &found) == 0);
    size_t count = found.gl_pathc;
    globfree(&found);
    return count;
}

int main(void) {
    size_t descriptors_before = descriptors();
    atomic_int lines = 0;
    OK(ringlite_set_log(RINGLITE_LOG_INFO, count_line, &lines));
    char members[100], *status;
    three_members(members);
    ringlite_node *nodes[3] = {start_member(1, members)};
    CHECK(strstr(members, ringlite_node_address(nodes[0])) == members + 2);
    FAILS(ringlite_node_wait_for_leader(nodes[0], 10, NULL), RINGLITE_RETRY, "majority");
    FAILS(ringlite_node_status(nodes[0], &status), RINGLITE_RETRY, "other members");
    nodes[1] = start_member(2, members);
    nodes[2] = start_member(3, members);
    uint64_t id;
    OK(ringlite_node_wait_for_leader(nodes[0], 60000, &id));
    ringlite_node *leader = nodes[id - 1], *follower = nodes[id % 3];

    use(leader, "at-leader");
    use(follower, "at-follower");
    OK(ringlite_node_status(leader, &status));
    CHECK(strstr(status, "\"role\":\"leader\"") && strstr(status, "\"at-follower\""));
    ringlite_text_free(status);
    a_transaction_is_lost_with_its_leader(leader, follower);

    CHECK(threads_of_nodes() > 0);
    for (int at = 0; at < 3; at++)
        ringlite_node_free(nodes[at]);
    OK(ringlite_set_log(RINGLITE_LOG_INFO, NULL, NULL));
    CHECK(lines > 0);
    AWAIT(threads_of_nodes() == 0);
    AWAIT(descriptors() <= descriptors_before);
}
