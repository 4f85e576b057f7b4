// The load generator of benchmark.py: load HOST PORT CONNECTIONS WINDOW MESSAGES
//
// Each connection publishes MESSAGES of 200 bytes at QoS 1 in MQTT 3.1.1, at most WINDOW of them
// unacknowledged. It prints the elapsed seconds and its own CPU seconds. It makes one read and one
// write for each batch of acks, so it does less work than any broker.

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { WINDOW_MAX = 256, ID_AT = 15, PACKET_LEN = ID_AT + 2 + 200, ACK_LEN = 4, EVENTS_MAX = 128 };

struct client { int socket; long sent, received_bytes; };

static unsigned char packets[WINDOW_MAX][PACKET_LEN];
static long window, messages;

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static int packet_id(long message) { return message % 65535 + 1; }

static int open_connection(struct sockaddr_in *address, unsigned number) {
    char packet[23] = "\x10\x14\0\x04MQTT\x04\x02\0\0\0\x08", reply[4];
    int on = 1, opened = socket(AF_INET, SOCK_STREAM, 0);
    sprintf(packet + 14, "%08x", number);
    setsockopt(opened, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (connect(opened, (struct sockaddr *)address, sizeof *address) || write(opened, packet, 22) != 22) err(1, "connect");
    if (recv(opened, reply, 4, MSG_WAITALL) != 4 || reply[3]) errx(1, "the broker refused a connection");
    return opened;
}

static void fill_window(struct client *client) {
    long count = 0;
    for (; client->sent < messages && client->sent - client->received_bytes / ACK_LEN < window; count++) {
        uint16_t id = htons(packet_id(client->sent++));
        memcpy(packets[count] + ID_AT, &id, 2);
    }
    if (count && write(client->socket, packets, count * PACKET_LEN) != count * PACKET_LEN) err(1, "write");
}

static void read_acks(struct client *client) {
    unsigned char acks[WINDOW_MAX * ACK_LEN];
    long len = read(client->socket, acks, sizeof acks);
    if (len <= 0) errx(1, "the broker closed a connection");
    for (long at = 0; at < len; at++, client->received_bytes++) {
        int id = packet_id(client->received_bytes / ACK_LEN);
        unsigned char expected[ACK_LEN] = {0x40, 2, id >> 8, id};
        if (acks[at] != expected[client->received_bytes % ACK_LEN]) errx(1, "expected the next PUBACK");
    }
}

int main(int count, char **arguments) {
    if (count != 6) errx(2, "usage: load HOST PORT CONNECTIONS WINDOW MESSAGES");
    struct sockaddr_in address = {AF_INET, htons(atoi(arguments[2])), {inet_addr(arguments[1])}};
    int connections = atoi(arguments[3]), poller = epoll_create1(0);
    window = atol(arguments[4]), messages = atol(arguments[5]);
    if (window < 1 || window > WINDOW_MAX || messages < 1) errx(2, "WINDOW or MESSAGES is out of range");
    for (int index = 0; index < WINDOW_MAX; index++) {
        for (int at = 0; at < PACKET_LEN; at++) packets[index][at] = rand();
        memcpy(packets[index], "\x32\xd6\x01\0\x0a" "bench/load", ID_AT);
    }
    struct client *clients = calloc(connections, sizeof *clients);
    for (int index = 0; index < connections; index++) {
        clients[index].socket = open_connection(&address, index);
        epoll_ctl(poller, EPOLL_CTL_ADD, clients[index].socket, &(struct epoll_event){EPOLLIN, {&clients[index]}});
    }
    double start = seconds(CLOCK_MONOTONIC), cpu_start = seconds(CLOCK_PROCESS_CPUTIME_ID);
    for (int index = 0; index < connections; index++) fill_window(&clients[index]);
    for (int unfinished = connections; unfinished;) {
        struct epoll_event events[EVENTS_MAX];
        int ready = epoll_wait(poller, events, EVENTS_MAX, 60000);
        if (!ready) errx(1, "no ack for a minute");
        for (int index = 0; index < ready; index++) {
            struct client *client = events[index].data.ptr;
            read_acks(client);
            fill_window(client);
            unfinished -= client->received_bytes == messages * ACK_LEN;
        }
    }
    printf("%f %f\n", seconds(CLOCK_MONOTONIC) - start, seconds(CLOCK_PROCESS_CPUTIME_ID) - cpu_start);
}
