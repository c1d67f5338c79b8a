/* An extension that depends on its thread. The function locked(SQL), the table-valued function
 * locked_table(SQL) and the collation "locked" hold one mutex across a large allocation and nested
 * SQL. calls() counts their calls, and problem() returns the last problem that they have noticed.
 */
#define _GNU_SOURCE
#include <pthread.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

static pthread_mutex_t mutex = PTHREAD_ERRORCHECK_MUTEX_INITIALIZER_NP;
static const char *_Atomic last_problem;
static _Atomic int call_count;

static int run_locked(sqlite3 *db, const char *sql) {
    char name[16];
    prctl(PR_GET_NAME, name);
    if (strncmp(name, "ringlite-sql", 12)) last_problem = "called outside a worker";
    if (pthread_mutex_lock(&mutex)) {
        last_problem = "another statement has paused on this thread with the mutex";
        return SQLITE_ERROR;
    }
    call_count++;
    long thread = syscall(SYS_gettid);
    sqlite3_free(sqlite3_malloc(4 << 20));
    int code = sqlite3_exec(db, sql, 0, 0, 0);
    if (thread != syscall(SYS_gettid)) last_problem = "the thread has changed";
    pthread_mutex_unlock(&mutex);
    return code;
}

static void locked(sqlite3_context *context, int count, sqlite3_value **values) {
    const char *sql = (const char *)sqlite3_value_text(values[0]);
    int code = run_locked(sqlite3_context_db_handle(context), sql);
    if (code) sqlite3_result_error_code(context, code);
    else sqlite3_result_int(context, 0);
}

static void calls(sqlite3_context *context, int count, sqlite3_value **values) {
    sqlite3_result_int(context, call_count);
}

static void problem(sqlite3_context *context, int count, sqlite3_value **values) {
    sqlite3_result_text(context, last_problem, -1, SQLITE_STATIC);
}

static int compare(void *db, int left_bytes, const void *left, int right_bytes, const void *right) {
    run_locked(db, "");
    return left_bytes - right_bytes;
}

typedef struct {
    sqlite3_vtab base;
    sqlite3 *db;
} Table;

static int table_connect(sqlite3 *db, void *data, int count, const char *const *arguments,
                         sqlite3_vtab **out, char **error) {
    Table *table = sqlite3_malloc(sizeof(Table));
    *table = (Table){.db = db};
    *out = &table->base;
    return sqlite3_declare_vtab(db, "CREATE TABLE x (a, sql HIDDEN)");
}

static int table_disconnect(sqlite3_vtab *table) {
    sqlite3_free(table);
    return SQLITE_OK;
}

static int table_plan(sqlite3_vtab *table, sqlite3_index_info *plan) {
    plan->aConstraintUsage[0].argvIndex = 1;
    return run_locked(((Table *)table)->db, "");
}

static int cursor_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
    *out = sqlite3_malloc(sizeof(sqlite3_vtab_cursor));
    return SQLITE_OK;
}

static int cursor_close(sqlite3_vtab_cursor *cursor) {
    sqlite3_free(cursor);
    return SQLITE_OK;
}

static int cursor_filter(sqlite3_vtab_cursor *cursor, int number, const char *text, int count,
                         sqlite3_value **values) {
    return run_locked(((Table *)cursor->pVtab)->db, (const char *)sqlite3_value_text(values[0]));
}

static int cursor_is_at_end(sqlite3_vtab_cursor *cursor) { return 1; }

static const sqlite3_module module = {
    .xConnect = table_connect,
    .xDisconnect = table_disconnect,
    .xBestIndex = table_plan,
    .xOpen = cursor_open,
    .xClose = cursor_close,
    .xFilter = cursor_filter,
    .xEof = cursor_is_at_end,
};

int sqlite3_locked_init(sqlite3 *db, char **message, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api)
    sqlite3_create_function(db, "locked", 1, SQLITE_UTF8, 0, locked, 0, 0);
    sqlite3_create_function(db, "calls", 0, SQLITE_UTF8, 0, calls, 0, 0);
    sqlite3_create_function(db, "problem", 0, SQLITE_UTF8, 0, problem, 0, 0);
    sqlite3_create_collation(db, "locked", SQLITE_UTF8, db, compare);
    return sqlite3_create_module(db, "locked_table", &module, 0);
}
