/* The declarations of release 41da8851, without their comments. */
#ifndef RINGLITE_H
#define RINGLITE_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#define RINGLITE_OK 0
#define RINGLITE_ERROR 1
#define RINGLITE_CONSTRAINT 2
#define RINGLITE_RETRY 3
#define RINGLITE_OUTCOME_UNKNOWN 4
#define RINGLITE_INTERRUPTED 5
#define RINGLITE_STOPPED 6
#define RINGLITE_MISUSE 7
#define RINGLITE_NODE_FAILED 8
#define RINGLITE_BUG 9
#define RINGLITE_READ_LINEARIZABLE 0
#define RINGLITE_READ_LEADER 1
#define RINGLITE_READ_LOCAL 2
#define RINGLITE_POSITION_SIZE 64
#define RINGLITE_NULL 0
#define RINGLITE_INTEGER 1
#define RINGLITE_REAL 2
#define RINGLITE_TEXT 3
#define RINGLITE_BLOB 4
#define RINGLITE_LOG_ERROR 1
#define RINGLITE_LOG_WARNING 2
#define RINGLITE_LOG_INFO 3
#define RINGLITE_LOG_DEBUG 4
typedef struct ringlite_connection ringlite_connection;
typedef struct ringlite_node ringlite_node;
typedef struct ringlite_rows ringlite_rows;
typedef struct ringlite_settings ringlite_settings;
typedef struct ringlite_statement ringlite_statement;
typedef struct ringlite_value {
    int type;
    int64_t integer;
    double real;
    const char *bytes;
    size_t size;
} ringlite_value;
typedef struct ringlite_changes {
    uint64_t count;
    int64_t last_insert_rowid;
} ringlite_changes;
typedef int (*ringlite_sql_function)(void *context,
                                     const struct ringlite_value *arguments,
                                     size_t count,
                                     struct ringlite_value *result);
typedef int (*ringlite_collation)(void *context,
                                  struct ringlite_value left,
                                  struct ringlite_value right);
typedef void (*ringlite_log_function)(void *context, int level, const char *line);
#ifdef __cplusplus
extern "C" {
#endif // __cplusplus
const char *ringlite_error_message(void);
int ringlite_error_sqlite_code(void);
int ringlite_settings_new(const char *directory, struct ringlite_settings **settings);
int ringlite_settings_set(struct ringlite_settings *settings, const char *name, const char *value);
void ringlite_settings_free(struct ringlite_settings *settings);
int ringlite_node_start(const struct ringlite_settings *settings, struct ringlite_node **node);
const char *ringlite_node_address(const struct ringlite_node *node);
int ringlite_node_wait_for_leader(const struct ringlite_node *node,
                                  uint32_t timeout_ms,
                                  uint64_t *leader);
int ringlite_node_status(const struct ringlite_node *node, char **json);
void ringlite_text_free(char *text);
int ringlite_node_stop(const struct ringlite_node *node);
void ringlite_node_free(struct ringlite_node *node);
int ringlite_node_wait_for_leadership(const struct ringlite_node *node,
                                      bool leading,
                                      uint32_t timeout_ms);
int ringlite_node_add_member(const struct ringlite_node *node, uint64_t id, const char *address);
int ringlite_node_assign_role(const struct ringlite_node *node, uint64_t id, const char *role);
int ringlite_node_remove_member(const struct ringlite_node *node, uint64_t id);
int ringlite_node_transfer_leadership(const struct ringlite_node *node, uint64_t id);
int ringlite_node_restore(const struct ringlite_node *node,
                          const char *database,
                          const char *path,
                          bool replace);
int ringlite_open(const struct ringlite_node *node,
                  const char *database,
                  struct ringlite_connection **connection);
void ringlite_close(struct ringlite_connection *connection);
int ringlite_execute(const struct ringlite_connection *connection,
                     const char *sql,
                     const struct ringlite_value *values,
                     size_t count,
                     struct ringlite_changes *changes);
int ringlite_query(const struct ringlite_connection *connection,
                   const char *sql,
                   const struct ringlite_value *values,
                   size_t count,
                   struct ringlite_rows **rows);
int ringlite_execute_script(const struct ringlite_connection *connection, const char *sql);
int ringlite_begin(const struct ringlite_connection *connection);
int ringlite_commit(const struct ringlite_connection *connection);
int ringlite_rollback(const struct ringlite_connection *connection);
bool ringlite_in_transaction(const struct ringlite_connection *connection);
int ringlite_set_read_level(const struct ringlite_connection *connection, int level);
int ringlite_position(const struct ringlite_connection *connection, char *position);
int ringlite_read_after(const struct ringlite_connection *connection, const char *position);
int ringlite_interrupt(const struct ringlite_connection *connection);
int ringlite_backup(const struct ringlite_connection *connection, const char *path);
int ringlite_prepare(const struct ringlite_connection *connection,
                     const char *sql,
                     struct ringlite_statement **statement);
size_t ringlite_statement_parameter_count(const struct ringlite_statement *statement);
size_t ringlite_statement_parameter_number(const struct ringlite_statement *statement,
                                           const char *name);
int ringlite_statement_bind(struct ringlite_statement *statement,
                            size_t number,
                            struct ringlite_value value);
int ringlite_statement_execute(const struct ringlite_statement *statement,
                               struct ringlite_changes *changes);
int ringlite_statement_query(const struct ringlite_statement *statement,
                             struct ringlite_rows **rows);
void ringlite_statement_free(struct ringlite_statement *statement);
size_t ringlite_rows_count(const struct ringlite_rows *rows);
size_t ringlite_rows_column_count(const struct ringlite_rows *rows);
const char *ringlite_rows_column_name(const struct ringlite_rows *rows, size_t column);
int ringlite_rows_get(const struct ringlite_rows *rows,
                      size_t row,
                      size_t column,
                      struct ringlite_value *value);
void ringlite_rows_free(struct ringlite_rows *rows);
struct ringlite_value ringlite_null(void);
struct ringlite_value ringlite_integer(int64_t integer);
struct ringlite_value ringlite_real(double real);
struct ringlite_value ringlite_text(const char *text);
struct ringlite_value ringlite_blob(const void *bytes, size_t size);
int ringlite_settings_add_function(struct ringlite_settings *settings,
                                   const char *name,
                                   int arguments,
                                   bool deterministic,
                                   ringlite_sql_function function,
                                   void *context);
int ringlite_settings_add_collation(struct ringlite_settings *settings,
                                    const char *name,
                                    ringlite_collation compare,
                                    void *context);
int ringlite_set_log(int level, ringlite_log_function function, void *context);
const char *ringlite_version(void);
#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus
#endif
