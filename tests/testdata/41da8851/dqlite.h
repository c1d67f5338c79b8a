/* The declarations of release 41da8851, without their comments and the version. */
#ifndef DQLITE_H
#define DQLITE_H
#include <sqlite3.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#ifdef __cplusplus
extern "C" {
#endif
#define DQLITE_OK 0
#define DQLITE_ERROR 1
#define DQLITE_MISUSE 2
#define DQLITE_NOMEM 3
#define DQLITE_SNAPSHOT_TRAILING_STATIC 0
#define DQLITE_SNAPSHOT_TRAILING_DYNAMIC 1
typedef struct dqlite_node dqlite_node;
typedef unsigned long long dqlite_node_id;
typedef struct dqlite_node_info_ext {
    uint64_t size;
    uint64_t id;
    uint64_t address;
    uint64_t dqlite_role;
} dqlite_node_info_ext;
int dqlite_version_number(void);
dqlite_node_id dqlite_generate_node_id(const char *address);
int dqlite_node_create(dqlite_node_id id, const char *address, const char *directory,
                       dqlite_node **node);
void dqlite_node_destroy(dqlite_node *node);
const char *dqlite_node_errmsg(dqlite_node *node);
int dqlite_node_set_bind_address(dqlite_node *node, const char *address);
const char *dqlite_node_get_bind_address(dqlite_node *node);
int dqlite_node_set_connect_func(dqlite_node *node,
                                 int (*connect)(void *argument, const char *address, int *socket),
                                 void *argument);
int dqlite_node_set_network_latency(dqlite_node *node, unsigned long long nanoseconds);
int dqlite_node_set_failure_domain(dqlite_node *node, unsigned long long domain);
int dqlite_node_set_busy_timeout(dqlite_node *node, unsigned milliseconds);
int dqlite_node_set_snapshot_params(dqlite_node *node, unsigned threshold, unsigned trailing);
int dqlite_node_set_snapshot_params_v2(dqlite_node *node, unsigned threshold, unsigned trailing,
                                       int trailing_strategy);
int dqlite_node_set_block_size(dqlite_node *node, size_t bytes);
int dqlite_node_set_auto_recovery(dqlite_node *node, bool enabled);
int dqlite_node_enable_disk_mode(dqlite_node *node);
int dqlite_node_start(dqlite_node *node);
int dqlite_node_stop(dqlite_node *node);
int dqlite_node_recover_ext(dqlite_node *node, dqlite_node_info_ext members[], int count);
int dqlite_node_describe_last_entry(dqlite_node *node, uint64_t *index, uint64_t *term);
#ifdef __cplusplus
}
#endif
#endif
