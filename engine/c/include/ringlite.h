// libringlite: a node of Ringlite, replicated SQLite, within a program.
//
// What holds for every function, unless it says otherwise:
//
// Results    An int is RINGLITE_OK, or tells what to do about a failure. ringlite_error_message
//            then has the words. A handle or a text that was to be given is set to NULL.
// Pointers   NULL is refused with RINGLITE_MISUSE. Any other pointer has to be valid during the
//            call. The library copies what it keeps.
// Texts      are UTF-8 and end with a NUL. Paths are any bytes that end with a NUL.
// Handles    belong to the caller, up to the function that frees them, which also takes NULL.
//            They may be freed in any order, but not while another thread uses them.
// Threads    Any thread may call it, also while others use the same handle. None may be called
//            from a signal handler.

#ifndef RINGLITE_H
#define RINGLITE_H

// cbindgen makes this file of the sources in engine/c/src: change those.

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// It is done.
#define RINGLITE_OK 0

// The statement is wrong, or cannot be done. ringlite_error_sqlite_code tells more.
#define RINGLITE_ERROR 1

// A row breaks a constraint.
#define RINGLITE_CONSTRAINT 2

// Nothing was done, and the same may succeed later. Roll back the transaction, if there is one,
// and run all of it again.
#define RINGLITE_RETRY 3

// It may be committed or not. Look at the data before you run it again.
#define RINGLITE_OUTCOME_UNKNOWN 4

// ringlite_interrupt has stopped it.
#define RINGLITE_INTERRUPTED 5

// The node has stopped, or was removed from its cluster. Nothing was done.
#define RINGLITE_STOPPED 6

// The call is wrong: an argument, a setting, or the order of calls.
#define RINGLITE_MISUSE 7

// The node cannot start, or could not go on.
#define RINGLITE_NODE_FAILED 8

// The library has met a bug of its own. What the call has done is unknown.
#define RINGLITE_BUG 9

// A read sees all that was acknowledged before it began, on any node.
#define RINGLITE_READ_LINEARIZABLE 0

// A node that believes that it leads answers without asking the others.
#define RINGLITE_READ_LEADER 1

// This node answers with what it has, however old, also without a leader.
#define RINGLITE_READ_LOCAL 2

// The type of NULL, and so of a value that is all zeros.
#define RINGLITE_NULL 0

// The type of a value that is in `integer`.
#define RINGLITE_INTEGER 1

// The type of a value that is in `real`.
#define RINGLITE_REAL 2

// The type of UTF-8 in `bytes` and `size`.
#define RINGLITE_TEXT 3

// The type of any bytes in `bytes` and `size`.
#define RINGLITE_BLOB 4

// The node cannot do something that it has to.
#define RINGLITE_LOG_ERROR 1

// An operator should look at it.
#define RINGLITE_LOG_WARNING 2

// Elections, members, and other news.
#define RINGLITE_LOG_INFO 3

// What helps to find a fault.
#define RINGLITE_LOG_DEBUG 4

// A session in one database. It runs one call at a time, and the others wait. Threads that share
// one share its transaction, so that each usually has its own.
typedef struct ringlite_connection ringlite_connection;

// A node that runs on threads of its own.
typedef struct ringlite_node ringlite_node;

// All rows of a query. They never change, and need neither their connection nor its node.
typedef struct ringlite_rows ringlite_rows;

// The settings of a node that has still to start.
typedef struct ringlite_settings ringlite_settings;

// A prepared statement of a connection, with the values that are bound to it. It outlasts
// transactions and leaders: the node that runs it compiles it, and keeps that for the next run.
typedef struct ringlite_statement ringlite_statement;

// A value of SQLite. It owns nothing, and needs no freeing. In one that the library makes, the
// fields of other types are 0.
typedef struct ringlite_value {
    // One of RINGLITE_NULL to RINGLITE_BLOB.
    int type;
    // An integer.
    int64_t integer;
    // A floating-point number.
    double real;
    // A text or a blob. Behind a text from a row stands a NUL; a parameter needs none.
    const char *bytes;
    // Its length in bytes, without that NUL.
    size_t size;
} ringlite_value;

// What SQLite counts in a connection.
typedef struct ringlite_changes {
    // How many rows its last INSERT, UPDATE or DELETE has changed.
    uint64_t count;
    // The rowid that it has inserted last.
    int64_t last_insert_rowid;
} ringlite_changes;

// Takes a line of the log, which names its node, has no line end, and lasts for the call. Threads
// of the nodes call it, several at once, and wait for it: it has to be quick, and must not call
// this library.
typedef void (*ringlite_log_function)(void *context, int level, const char *line);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Why the last call of this thread that failed has failed; empty if none has. The text belongs to
// the library, and lasts until the thread's next failure or its end.
const char *ringlite_error_message(void);

// SQLite's extended result code for that failure, such as 2067 for a value that has to be unique;
// 0 if there was none.
int ringlite_error_sqlite_code(void);

// Makes the settings of a node that has its data in `directory`, is alone and listens nowhere.
// Free them with ringlite_settings_free.
int ringlite_settings_new(const char *directory, struct ringlite_settings **settings);

// Sets what `ringlite serve --NAME VALUE` sets, as "election-timeout" to "1s". A switch is "true"
// or "false". A later value replaces an earlier one, but each "extension" is one more. No other
// thread may use the settings meanwhile.
int ringlite_settings_set(struct ringlite_settings *settings, const char *name, const char *value);

// Frees settings. Nodes that were started with them run on.
void ringlite_settings_free(struct ringlite_settings *settings);

// Starts a node, and makes its directory if that is missing. One that is alone serves when this
// returns; a member of a cluster may still wait for the others. Free it with ringlite_node_free.
int ringlite_node_start(const struct ringlite_settings *settings, struct ringlite_node **node);

// Where the node listens, as "HOST:PORT", with the port that the system has chosen in place of 0.
// NULL if it does not listen, or is NULL. The text belongs to the node, and lasts as long.
const char *ringlite_node_address(const struct ringlite_node *node);

// Waits until the node knows a leader that serves, and puts that one's id into `leader`, which may
// be NULL. Returns RINGLITE_RETRY if there is none in time.
int ringlite_node_wait_for_leader(const struct ringlite_node *node,
                                  uint32_t timeout_ms,
                                  uint64_t *leader);

// Tells where the node stands, as a JSON object: its id and role, the leader, the members, the
// databases. Returns RINGLITE_RETRY until its cluster has formed. Free the text with
// ringlite_text_free.
int ringlite_node_status(const struct ringlite_node *node, char **json);

// Frees the text of ringlite_node_status, whose length has to be what it was.
void ringlite_text_free(char *text);

// Stops the node and waits for that: a leader hands over, and all data go into their files. From
// then on its connections return RINGLITE_STOPPED. If it had stopped by itself, this tells why.
// A second call does nothing.
int ringlite_node_stop(const struct ringlite_node *node);

// Stops the node, if it runs, and frees it. Its connections have still to be closed.
void ringlite_node_free(struct ringlite_node *node);

// Opens the database of this name, which is created if there is none. The node need not lead:
// statements go to the leader by themselves, and wait up to 10 s for one. Free the connection with
// ringlite_close.
int ringlite_open(const struct ringlite_node *node,
                  const char *database,
                  struct ringlite_connection **connection);

// Rolls back its transaction, if it has one, and frees the connection. Its statements return
// RINGLITE_MISUSE from then on, and have still to be freed.
void ringlite_close(struct ringlite_connection *connection);

// Runs one statement that gives no rows, with one of the `count` values for each parameter.
// Outside of a transaction it is on the disks of a majority when this returns RINGLITE_OK.
// `values` may be NULL if there are none, and `changes` if it is not wanted.
int ringlite_execute(const struct ringlite_connection *connection,
                     const char *sql,
                     const struct ringlite_value *values,
                     size_t count,
                     struct ringlite_changes *changes);

// Runs one statement of any kind, with values as ringlite_execute takes them, and gives all its
// rows, up to 64 MiB. Free them with ringlite_rows_free.
int ringlite_query(const struct ringlite_connection *connection,
                   const char *sql,
                   const struct ringlite_value *values,
                   size_t count,
                   struct ringlite_rows **rows);

// Runs statements without parameters up to the first that fails, and drops their rows. What was
// committed before that one stays. A transaction that a failed script has begun is rolled back.
int ringlite_execute_script(const struct ringlite_connection *connection, const char *sql);

// Begins a transaction, and waits for its turn to write. Nobody else writes in the database until
// it ends. If an error takes it away, as the loss of the leader does, all its later statements and
// its commit return RINGLITE_RETRY, so that no part of it is committed alone.
int ringlite_begin(const struct ringlite_connection *connection);

// Commits the transaction, which is on the disks of a majority when this returns RINGLITE_OK.
// After RINGLITE_CONSTRAINT, for a deferred foreign key, it is still open. Else it has ended.
int ringlite_commit(const struct ringlite_connection *connection);

// Rolls back the transaction, and does nothing if there is none.
int ringlite_rollback(const struct ringlite_connection *connection);

// Whether a transaction has begun that has still to be committed or rolled back; false for NULL.
bool ringlite_in_transaction(const struct ringlite_connection *connection);

// Sets how fresh the rows of a SELECT outside of a transaction have to be. At first the level is
// RINGLITE_READ_LINEARIZABLE.
int ringlite_set_read_level(const struct ringlite_connection *connection, int level);

// Stops the statement or script that another thread runs on the connection at this moment, if one
// does, and does not wait for it. One that writes takes its transaction with it. One that
// waits for a leader to be elected goes on waiting.
int ringlite_interrupt(const struct ringlite_connection *connection);

// Writes the database to `path` as a SQLite file, while others go on writing. It has all that was
// committed before the call, appears as a whole, and replaces a file that is there.
int ringlite_backup(const struct ringlite_connection *connection, const char *path);

// Prepares one statement. A SELECT, INSERT, UPDATE or DELETE that is wrong fails here, any other
// with its first run. Free it with ringlite_statement_free.
int ringlite_prepare(const struct ringlite_connection *connection,
                     const char *sql,
                     struct ringlite_statement **statement);

// How many parameters it has; 0 for NULL.
size_t ringlite_statement_parameter_count(const struct ringlite_statement *statement);

// The number of the parameter of this name, which has its prefix, as ":id" has. 0 if there is no
// such one, and for NULL.
size_t ringlite_statement_parameter_number(const struct ringlite_statement *statement,
                                           const char *name);

// Copies a value for the parameter of this number, counted from 1. It stays for all later runs,
// until another one is bound. No other thread may use the statement meanwhile.
int ringlite_statement_bind(struct ringlite_statement *statement,
                            size_t number,
                            struct ringlite_value value);

// Runs it as ringlite_execute does. Each parameter needs a value. `changes` may be NULL.
int ringlite_statement_execute(const struct ringlite_statement *statement,
                               struct ringlite_changes *changes);

// Runs it as ringlite_query does. Each parameter needs a value. Free the rows with
// ringlite_rows_free.
int ringlite_statement_query(const struct ringlite_statement *statement,
                             struct ringlite_rows **rows);

// Frees a statement, with its values.
void ringlite_statement_free(struct ringlite_statement *statement);

// How many rows there are; 0 for NULL.
size_t ringlite_rows_count(const struct ringlite_rows *rows);

// How many columns they have; 0 for NULL.
size_t ringlite_rows_column_count(const struct ringlite_rows *rows);

// The name of a column, counted from 0; NULL if there is no such one. The text belongs to the
// rows, and lasts as long.
const char *ringlite_rows_column_name(const struct ringlite_rows *rows, size_t column);

// Puts what stands in a row and a column, both counted from 0, into `value`; after a failure that
// is the value NULL. Its bytes belong to the rows, and last as long.
int ringlite_rows_get(const struct ringlite_rows *rows,
                      size_t row,
                      size_t column,
                      struct ringlite_value *value);

// Frees rows, with their names and the bytes of their values.
void ringlite_rows_free(struct ringlite_rows *rows);

// The value NULL.
struct ringlite_value ringlite_null(void);

// An integer as a value.
struct ringlite_value ringlite_integer(int64_t integer);

// A floating-point number as a value.
struct ringlite_value ringlite_real(double real);

// A text as a value, or NULL for NULL. It is not copied, and has to last until the value is used.
struct ringlite_value ringlite_text(const char *text);

// Bytes as a value. They are not copied, and have to last until the value is used. Where there are
// none, `bytes` may be NULL.
struct ringlite_value ringlite_blob(const void *bytes, size_t size);

// From now on `function` gets the lines of all nodes of this process, of this level and of graver
// ones. With NULL nobody gets them, as at first. `context` is only passed on, and may be NULL.
// When this returns, the function before it runs no longer, so that its context may be freed.
int ringlite_set_log(int level, ringlite_log_function function, void *context);

// The version of the library, such as "0.2.0". The text belongs to it, and lasts for ever.
const char *ringlite_version(void);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* RINGLITE_H */
