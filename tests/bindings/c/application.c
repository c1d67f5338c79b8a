// Functions and collations of the application, membership changes and restores.

#include "check.h"

static int add(void *context, const ringlite_value *arguments, size_t count,
               ringlite_value *result) {
    if (count != 1 || arguments[0].type != RINGLITE_INTEGER) {
        *result = ringlite_text("add takes an integer");
        return RINGLITE_ERROR;
    }
    *result = ringlite_integer(arguments[0].integer + *(int *)context);
    return RINGLITE_OK;
}

static int by_length(void *context, ringlite_value left, ringlite_value right) {
    (void)context;
    return (int)left.size - (int)right.size;
}

static void functions_and_a_restore_on_a_standalone_node(void) {
    int addend = 40;
    ringlite_settings *settings;
    ringlite_node *node;
    ringlite_connection *db;
    OK(ringlite_settings_new("alone", &settings));
    OK(ringlite_settings_add_function(settings, "plus", -1, true, add, &addend));
    OK(ringlite_settings_add_collation(settings, "by_length", by_length, NULL));
    FAILS(ringlite_settings_add_collation(settings, "none", NULL, NULL), RINGLITE_MISUSE, "NULL");
    OK(ringlite_node_start(settings, &node));
    ringlite_settings_free(settings);
    OK(ringlite_open(node, "app", &db));
    OK(run(db, "CREATE TABLE t AS SELECT plus(2) AS a"));
    FAILS(run(db, "UPDATE t SET a = plus('x')"), RINGLITE_ERROR, "add takes an integer");
    CHECK(integer(db, "SELECT 'b' < 'aa' COLLATE by_length") == 1);
    OK(run(db, "CREATE TABLE u (a TEXT COLLATE by_length UNIQUE, b AS (plus(1)))"));
    OK(ringlite_backup(db, "copy.db"));
    OK(run(db, "DELETE FROM t"));
    ringlite_close(db);
    CHECK(ringlite_node_restore(node, "app", "copy.db", false) != RINGLITE_OK);
    FAILS(ringlite_node_restore(node, "app", "missing.db", true), RINGLITE_ERROR, "missing.db");
    OK(ringlite_node_restore(node, "app", "copy.db", true));
    OK(ringlite_open(node, "app", &db));
    CHECK(integer(db, "SELECT a FROM t") == 42);
    FAILS(ringlite_node_remove_member(node, 2), RINGLITE_MISUSE, "listen");
    ringlite_close(db);
    ringlite_node_free(node);
}

static bool status_has(ringlite_node *node, const char *text) {
    char *status;
    OK(ringlite_node_status(node, &status));
    bool has = strstr(status, text);
    ringlite_text_free(status);
    return has;
}

int main(void) {
    functions_and_a_restore_on_a_standalone_node();
    char members[100];
    three_members(members);
    ringlite_node *nodes[3];
    for (int at = 0; at < 3; at++)
        nodes[at] = start_member(at + 1, members);
    uint64_t id;
    OK(ringlite_node_wait_for_leader(nodes[0], 60000, &id));
    ringlite_node *leader = nodes[id - 1], *follower = nodes[id % 3];

    ringlite_connection *db;
    OK(ringlite_node_restore(follower, "app", "copy.db", false));
    OK(ringlite_open(leader, "app", &db));
    CHECK(integer(db, "SELECT a FROM t") == 42);
    ringlite_close(db);

    OK(ringlite_node_add_member(follower, 9, "127.0.0.1:1"));
    CHECK(status_has(leader, "127.0.0.1:1\""));
    FAILS(ringlite_node_assign_role(leader, 9, "king"), RINGLITE_MISUSE, "standby");
    OK(ringlite_node_assign_role(leader, 9, "spare"));
    CHECK(status_has(leader, "\"assigned\":\"spare\""));
    OK(ringlite_node_remove_member(leader, 9));
    CHECK(!status_has(leader, "127.0.0.1:1\""));

    FAILS(ringlite_node_wait_for_leadership(follower, true, 0), RINGLITE_RETRY, "timeout");
    OK(ringlite_node_transfer_leadership(follower, id % 3 + 1));
    OK(ringlite_node_wait_for_leadership(follower, true, 60000));
    OK(ringlite_node_wait_for_leadership(leader, false, 60000));
    for (int at = 0; at < 3; at++)
        ringlite_node_free(nodes[at]);
}
