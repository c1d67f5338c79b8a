// Three processes embed a node each, and write without a pause. The one that leads is killed, and
// later started again. Each node then has every row that was acknowledged to any of them.

#include "check.h"
#include <signal.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>

enum { NODES = 3, WRITES_EACH_STEP = 50 };

// What the processes share, by the ids of their nodes.
static struct {
    atomic_long acknowledged[NODES + 1];
    atomic_bool leads[NODES + 1];
    atomic_int unknown, retried, have_written, have_checked;
    atomic_bool is_enough;
    char positions[NODES + 1][RINGLITE_POSITION_SIZE];
} *shared;

// A write is two rows: by a transaction of two statements on one node, and else by one.
static int write_once(ringlite_connection *db, int id, long number) {
    ringlite_value values[] = {ringlite_integer(id), ringlite_integer(number)};
    if (id != 2)
        return ringlite_execute(db, "INSERT INTO t VALUES (?1, ?2, 0), (?1, ?2, 1)", values, 2, 0);
    int code = ringlite_begin(db);
    if (code == RINGLITE_OK)
        code = ringlite_execute(db, "INSERT INTO t VALUES (?, ?, 0)", values, 2, NULL);
    if (code == RINGLITE_OK)
        code = ringlite_execute(db, "INSERT INTO t VALUES (?, ?, 1)", values, 2, NULL);
    if (code == RINGLITE_OK)
        return ringlite_commit(db);
    OK(ringlite_rollback(db));
    return code;
}

// The rows may be there already only if an outcome was unknown.
static void write_surely(ringlite_connection *db, int id, long number, bool may_be_there) {
    for (int code; (code = write_once(db, id, number)) != RINGLITE_OK;) {
        if (code == RINGLITE_CONSTRAINT && may_be_there)
            return;
        CHECK(code == RINGLITE_RETRY || code == RINGLITE_OUTCOME_UNKNOWN);
        may_be_there |= code == RINGLITE_OUTCOME_UNKNOWN;
        ++*(code == RINGLITE_RETRY ? &shared->retried : &shared->unknown);
    }
}

static void live(int id, const char *members) {
    ringlite_node *node = start_member(id, members);
    ringlite_connection *db;
    OK(ringlite_node_wait_for_leader(node, 60000, NULL));
    OK(ringlite_open(node, "app", &db));
    AWAIT(run(db, "CREATE TABLE IF NOT EXISTS t (id, n, half, PRIMARY KEY (id, n, half))") == 0);
    for (bool was_killed = shared->acknowledged[id] > 0; !shared->is_enough; was_killed = false) {
        uint64_t leader;
        write_surely(db, id, shared->acknowledged[id] + 1, was_killed);
        shared->acknowledged[id]++;
        OK(ringlite_node_wait_for_leader(node, 60000, &leader));
        shared->leads[id] = leader == (uint64_t)id;
    }
    OK(ringlite_position(db, shared->positions[id]));
    shared->have_written++;
    AWAIT(shared->have_written == NODES);
    for (int writer = 1; writer <= NODES; writer++) {
        char sql[100];
        long writes = shared->acknowledged[writer];
        sprintf(sql, "SELECT count(*) FROM t WHERE id = %d AND n <= %ld", writer, writes);
        OK(ringlite_set_read_level(db, RINGLITE_READ_LINEARIZABLE));
        CHECK(integer(db, sql) == 2 * writes);
        OK(ringlite_set_read_level(db, RINGLITE_READ_LOCAL));
        AWAIT(integer(db, sql) == 2 * writes);
        OK(ringlite_read_after(db, shared->positions[writer]));
        CHECK(integer(db, sql) == 2 * writes);
    }
    shared->have_checked++;
    AWAIT(shared->have_checked == NODES);
    ringlite_close(db);
    OK(ringlite_node_stop(node));
    ringlite_node_free(node);
}

static pid_t start_process(int id, const char *members) {
    pid_t process = fork();
    CHECK(process >= 0);
    if (process == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        live(id, members);
        exit(0);
    }
    return process;
}

static void await_writes_of_all_but(int left_out) {
    long goals[NODES + 1];
    for (int id = 1; id <= NODES; id++)
        goals[id] = id == left_out ? 0 : shared->acknowledged[id] + WRITES_EACH_STEP;
    for (int id = 1; id <= NODES; id++)
        AWAIT(shared->acknowledged[id] >= goals[id]);
}

int main(void) {
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(shared != MAP_FAILED);
    char members[100];
    three_members(members);
    pid_t processes[NODES + 1];
    for (int id = 1; id <= NODES; id++)
        processes[id] = start_process(id, members);
    await_writes_of_all_but(0);

    int leader = 0, status;
    AWAIT(shared->leads[leader = leader % NODES + 1]);
    CHECK(kill(processes[leader], SIGKILL) == 0);
    CHECK(waitpid(processes[leader], &status, 0) > 0 && WTERMSIG(status) == SIGKILL);
    await_writes_of_all_but(leader);
    processes[leader] = start_process(leader, members);
    await_writes_of_all_but(0);

    shared->is_enough = true;
    long writes = 0;
    for (int id = 1; id <= NODES; id++) {
        // A leak makes it end with another status.
        CHECK(waitpid(processes[id], &status, 0) > 0 && status == 0);
        writes += shared->acknowledged[id];
    }
    CHECK(shared->have_checked == NODES);
    printf("leader %d killed: all %ld acknowledged writes are on each node (%d retried, %d "
           "unknown)\n",
           leader, writes, shared->retried, shared->unknown);
}
