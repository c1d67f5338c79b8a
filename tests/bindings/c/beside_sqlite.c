// A program has the system's SQLite beside the one in libringlite, and each keeps to itself.

#include "check.h"
#include <sqlite3.h>

int main(void) {
    ringlite_node *node = start_alone("data");
    ringlite_connection *db;
    OK(ringlite_open(node, "app", &db));
    OK(ringlite_execute_script(db, "CREATE TABLE t (a); INSERT INTO t VALUES (42)"));
    OK(ringlite_backup(db, "copy.db"));

    CHECK(strcmp(sqlite3_sourceid(), SQLITE_SOURCE_ID) == 0);
    // A node bounds the memory of its SQLite, and has used some.
    CHECK(sqlite3_hard_heap_limit64(-1) == 0 && sqlite3_memory_used() == 0);
    sqlite3 *copy;
    sqlite3_stmt *select;
    CHECK(sqlite3_open("copy.db", &copy) == SQLITE_OK);
    CHECK(sqlite3_prepare_v2(copy, "SELECT a FROM t", -1, &select, NULL) == SQLITE_OK);
    CHECK(sqlite3_step(select) == SQLITE_ROW && sqlite3_column_int(select, 0) == 42);
    sqlite3_finalize(select);
    sqlite3_close(copy);
    sqlite3_shutdown();

    CHECK(integer(db, "SELECT a FROM t") == 42);
    CHECK(strcmp(ringlite_version(), VERSION) == 0);
    ringlite_close(db);
    ringlite_node_free(node);
}
