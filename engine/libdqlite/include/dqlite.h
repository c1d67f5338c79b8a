/* Ringlite's implementation of the node functions that Go programs use to embed dqlite.
 *
 * Functions that return an int return DQLITE_OK or an error code, and dqlite_node_errmsg() then has
 * the reason. The setters must be called before dqlite_node_start().
 *
 * SPDX-License-Identifier: MIT OR Apache-2.0 */
#ifndef DQLITE_H
#define DQLITE_H

/* The Go bindings rely on this include. The library has its own, hidden copy of SQLite. */
#include <sqlite3.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The version of the interface, not that of Ringlite. */
#define DQLITE_VERSION_MAJOR 1
#define DQLITE_VERSION_MINOR 18
#define DQLITE_VERSION_RELEASE 6
#define DQLITE_VERSION_NUMBER 11806

#define DQLITE_OK 0
#define DQLITE_ERROR 1
#define DQLITE_MISUSE 2
#define DQLITE_NOMEM 3

#define DQLITE_SNAPSHOT_TRAILING_STATIC 0
#define DQLITE_SNAPSHOT_TRAILING_DYNAMIC 1

typedef struct dqlite_node dqlite_node;
typedef unsigned long long dqlite_node_id;

/* A member in the list of a recovery. */
typedef struct dqlite_node_info_ext {
    uint64_t size;        /* The size of this structure. */
    uint64_t id;
    uint64_t address;     /* A pointer to a string. */
    uint64_t dqlite_role; /* 0 voter, 1 standby, 2 spare. */
} dqlite_node_info_ext;

int dqlite_version_number(void);

/* Returns a random id for a node that will be added to a cluster. */
dqlite_node_id dqlite_generate_node_id(const char *address);

/* Creates a handle for an existing directory, which it does not change. The handle must be
 * destroyed even if this fails. */
int dqlite_node_create(dqlite_node_id id, const char *address, const char *directory,
                       dqlite_node **node);

/* Stops the node if it runs, and frees the handle. */
void dqlite_node_destroy(dqlite_node *node);

/* The message of the last error, which is valid until the next one. */
const char *dqlite_node_errmsg(dqlite_node *node);

/* Binds IP:PORT, the abstract Unix socket @NAME, or with "@" one with an automatic name. An
 * abstract socket accepts only this process. */
int dqlite_node_set_bind_address(dqlite_node *node, const char *address);

/* The bound address, or NULL. */
const char *dqlite_node_get_bind_address(dqlite_node *node);

/* Makes the node open all its connections with `connect`, which returns 0 and stores a connected
 * stream socket. It is called on several threads, and never after dqlite_node_stop() returns. */
int dqlite_node_set_connect_func(dqlite_node *node,
                                 int (*connect)(void *argument, const char *address, int *socket),
                                 void *argument);

/* Sets the heartbeat interval to 1.5 times the latency, and the election timeout to 15 times. */
int dqlite_node_set_network_latency(dqlite_node *node, unsigned long long nanoseconds);

/* Sets the failure domain that the node reports about itself. */
int dqlite_node_set_failure_domain(dqlite_node *node, unsigned long long domain);

/* Sets how long a write waits for the write lock. */
int dqlite_node_set_busy_timeout(dqlite_node *node, unsigned milliseconds);

/* Hints for dqlite's storage. They are validated, and have no effect. */
int dqlite_node_set_snapshot_params(dqlite_node *node, unsigned threshold, unsigned trailing);
int dqlite_node_set_snapshot_params_v2(dqlite_node *node, unsigned threshold, unsigned trailing,
                                       int trailing_strategy);
int dqlite_node_set_block_size(dqlite_node *node, size_t bytes);
int dqlite_node_set_auto_recovery(dqlite_node *node, bool enabled);
int dqlite_node_enable_disk_mode(dqlite_node *node);

/* Starts the node, and imports the directory if it is one of dqlite's own library. With an empty
 * directory, the ids 1 and 0x2dc171858c3155be start a cluster, and all others wait to be added to
 * one. A sole voter is the leader on return. */
int dqlite_node_start(dqlite_node *node);

/* Stops the node, and releases its socket and its directory. */
int dqlite_node_stop(dqlite_node *node);

/* Makes the cluster of a stopped node continue with these members. Until its next start, the
 * directory can be copied and started under any of their ids. */
int dqlite_node_recover_ext(dqlite_node *node, dqlite_node_info_ext members[], int count);

/* Stores the index and the term of the last entry in a stopped node's log, or zeros. */
int dqlite_node_describe_last_entry(dqlite_node *node, uint64_t *index, uint64_t *term);

#ifdef __cplusplus
}
#endif

#endif
