// What the programs in C share. Each runs in an empty directory, and ends at the first check that
// fails.

#pragma once

#include <arpa/inet.h>
#include <ringlite.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define CHECK(condition)                                                                           \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "%s:%d: %s does not hold; the last error is \"%s\"\n", __FILE__,       \
                    __LINE__, #condition, ringlite_error_message());                               \
            _exit(1);                                                                              \
        }                                                                                          \
    } while (0)

#define OK(call) CHECK((call) == RINGLITE_OK)
#define FAILS(call, code, words) CHECK((call) == (code) && strstr(ringlite_error_message(), words))

// Waits up to a minute for something that another thread or process brings about.
#define AWAIT(condition)                                                                           \
    for (time_t deadline = time(NULL) + 60; !(condition); usleep(2000))                            \
    CHECK(time(NULL) < deadline)

// The setting "cluster" for three nodes, at ports below those that connections are given.
static inline void three_members(char members[static 100]) {
    int ports[3], found = 0;
    for (int port = 10000 + getpid() % 1000 * 20; found < 3; port++) {
        struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
        address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
        int probe = socket(AF_INET, SOCK_STREAM, 0);
        CHECK(probe >= 0 && port < 32000);
        if (bind(probe, (struct sockaddr *)&address, sizeof address) == 0)
            ports[found++] = port;
        close(probe);
    }
    sprintf(members, "1=127.0.0.1:%d,2=127.0.0.1:%d,3=127.0.0.1:%d", ports[0], ports[1], ports[2]);
}

static inline ringlite_node *start_member(int id, const char *members) {
    char directory[32], number[16];
    sprintf(directory, "node-%d", id);
    sprintf(number, "%d", id);
    ringlite_settings *settings;
    ringlite_node *node;
    OK(ringlite_settings_new(directory, &settings));
    OK(ringlite_settings_set(settings, "id", number));
    OK(ringlite_settings_set(settings, "cluster", members));
    OK(ringlite_settings_set(settings, "election-timeout", "1s"));
    OK(ringlite_node_start(settings, &node));
    ringlite_settings_free(settings);
    return node;
}

static inline ringlite_node *start_alone(const char *directory) {
    ringlite_settings *settings;
    ringlite_node *node;
    OK(ringlite_settings_new(directory, &settings));
    OK(ringlite_node_start(settings, &node));
    ringlite_settings_free(settings);
    return node;
}

// The only value of a query.
static inline int64_t integer(ringlite_connection *db, const char *sql) {
    ringlite_rows *rows;
    ringlite_value value;
    OK(ringlite_query(db, sql, NULL, 0, &rows));
    OK(ringlite_rows_get(rows, 0, 0, &value));
    CHECK(value.type == RINGLITE_INTEGER);
    ringlite_rows_free(rows);
    return value.integer;
}

static inline int run(ringlite_connection *db, const char *sql) {
    return ringlite_execute(db, sql, NULL, 0, NULL);
}
