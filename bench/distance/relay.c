// Delays TCP connections on loopback in both directions, for kernels without netem.
// Usage: relay TARGET_PORT DELAY_NANOSECONDS, with a listening socket as the standard input.
#define _GNU_SOURCE
#include <err.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

constexpr int64_t SECOND = 1'000'000'000;

struct chunk {
    STAILQ_ENTRY(chunk) link;
    int64_t arrival;
    ssize_t length;
    char data[];
};

struct direction {
    int source, sink;
    STAILQ_HEAD(, chunk) in_flight;
};

static int64_t delay;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND + time.tv_nsec;
}

// Returns false at the end of the stream.
static bool receive(struct direction *direction) {
    char buffer[1 << 17];
    ssize_t length = recv(direction->source, buffer, sizeof buffer, 0);
    if (length <= 0) return false;
    struct chunk *chunk = malloc(sizeof *chunk + length);
    if (!chunk) err(1, "malloc");
    chunk->arrival = now() + delay;
    chunk->length = length;
    memcpy(chunk->data, buffer, length);
    STAILQ_INSERT_TAIL(&direction->in_flight, chunk, link);
    return true;
}

// Returns false if the receiver has gone.
static bool send_oldest(struct direction *direction) {
    struct chunk *chunk = STAILQ_FIRST(&direction->in_flight);
    bool sent = send(direction->sink, chunk->data, chunk->length, MSG_NOSIGNAL) == chunk->length;
    STAILQ_REMOVE_HEAD(&direction->in_flight, link);
    free(chunk);
    return sent;
}

// Keeps reading while earlier chunks wait, so that their delays overlap as on a wire.
static void *forward(void *argument) {
    struct direction *direction = argument;
    for (bool open = true; open || !STAILQ_EMPTY(&direction->in_flight);) {
        struct chunk *oldest = STAILQ_FIRST(&direction->in_flight);
        int64_t wait = oldest ? oldest->arrival - now() : SECOND;
        struct pollfd source = {.fd = open ? direction->source : -1, .events = POLLIN};
        if (wait <= 0) {
            open &= send_oldest(direction);
        } else if (ppoll(&source, 1, &(struct timespec){wait / SECOND, wait % SECOND}, nullptr) > 0) {
            open = receive(direction);
        }
    }
    shutdown(direction->sink, SHUT_WR);
    close(direction->source);
    close(direction->sink);
    free(direction);
    return nullptr;
}

static void start_direction(int source, int sink) {
    struct direction *direction = malloc(sizeof *direction);
    if (!direction) err(1, "malloc");
    direction->source = dup(source);
    direction->sink = dup(sink);
    if (direction->source < 0 || direction->sink < 0) err(1, "dup");
    STAILQ_INIT(&direction->in_flight);
    if (setsockopt(sink, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int))) err(1, "TCP_NODELAY");
    pthread_t thread;
    if (pthread_create(&thread, nullptr, forward, direction)) errx(1, "cannot start a thread");
    pthread_detach(thread);
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: relay TARGET_PORT DELAY_NANOSECONDS");
    struct sockaddr_in target = {
        .sin_family = AF_INET, .sin_port = htons(atoi(argv[1])), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    delay = atoll(argv[2]);
    prctl(PR_SET_TIMERSLACK, 1);
    // A wire does not wait for a core. Without the privilege, busy brokers lengthen the delay.
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1})) warn("no real-time priority");
    for (;;) {
        int client = accept(STDIN_FILENO, nullptr, nullptr), server = socket(AF_INET, SOCK_STREAM, 0);
        if (client < 0 || server < 0) err(1, "cannot take a connection");
        if (connect(server, (struct sockaddr *)&target, sizeof target) == 0) {
            start_direction(client, server);
            start_direction(server, client);
        }
        close(client);
        close(server);
    }
}
