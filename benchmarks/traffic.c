/* Load generator: many connections, many channels, sizes that vary, and workers that ack. It connects to 127.0.0.1.
 *
 *   traffic --port P (--cluster ID | --jetstream 1) [--channel NAME] [--channels 1] [--in-turn 0] [--min 128] [--max 128]
 *           [--publishers 1] [--window 1] [--rate 0] [--workers 0] [--queue 0] [--timeout 30]
 *
 * Each publisher and each worker has its own connection and STAN client. The channels are NAME.0, NAME.1 and so on, chosen at
 * random or in turn. Every worker subscribes to every channel, with --queue 1 as a member of one queue group. --window is the
 * number of publishes that a publisher may have outstanding. With --rate, all publishers together send that many messages per
 * second at random times, and latency counts from the time at which a message was due.
 *
 * With --jetstream 1, a stream must capture the channels, and a push consumer must deliver to the subject and group "workers".
 *
 * The program prints "ready", and then reads lines of the form "COUNT MILLISECONDS". For each line, it publishes until either
 * limit is reached (0 is no limit), waits for all replies and prints a line of JSON. It closes its clients at the end of input.
 *
 * Every reply is verified. Each publish must get exactly one PubAck, without an error and on its own connection. Each delivery
 * must have the channel and the bytes that were published, and must arrive once, in order unless it goes to a queue group.
 * The first violation ends the program with status 2.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#include "session.h"

enum {
    NUMBER_LENGTH = 8, /* A message's number in hexadecimal starts its payload and ends its GUID or reply subject. */
    GUID_PREFIX = IDENTITY_LENGTH - NUMBER_LENGTH,
    TEXT_OFFSETS = 4096,
    MAX_IN_FLIGHT = 1024,
    UNSENT_MAX = 256 << 10,
    LAG_BYTES = 32 << 20, /* Publishers pause when the workers are this far behind, so that deliveries stay recent. */
};

struct channel {
    char name[96];
    size_t length;
};

struct subscription {
    char ack_inbox[128];
    uint64_t sequence;
};

struct peer {
    struct session session;
    char client[48];
    long outstanding;
    int is_blocked;
    struct subscription *subscriptions; /* one per channel; NULL for a publisher */
};

struct message {
    int64_t due_ns; /* 0 if latency is not measured */
    uint16_t publisher, acks, deliveries;
};

static long port, jetstream, channels = 1, in_turn, size_min = 128, size_max = 128, publishers = 1, window = 1, rate, workers,
                             queue, timeout_s = 30;
static const char *cluster = "test-cluster", *prefix = "orders";

static struct peer *peers;
static struct channel *names;
static char *text;
static int poller;

/* The state of the current run. Its messages have the numbers from `first` to `first + sent - 1`. */
static long first, sent, acked, delivered, goal, sent_bytes;
static struct buffer messages, ack_latencies, delivery_latencies;

/* SplitMix64. Size, content and channel are functions of a message's number, so a delivery can be checked without a copy. */
static uint64_t mix(uint64_t x)
{
    x += 0x9e3779b97f4a7c15u;
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9u;
    x = (x ^ x >> 27) * 0x94d049bb133111ebu;
    return x ^ x >> 31;
}

static uint64_t draw(void)
{
    static uint64_t counter = 1ull << 40;
    return mix(counter++);
}

static size_t size_of(long number) { return (size_t)size_min + (uint32_t)mix(number) % (uint32_t)(size_max - size_min + 1); }
static const char *text_of(long number) { return text + (mix(number) >> 32) % TEXT_OFFSETS; }
static long channel_of(long number) { return (in_turn ? number : (long)(mix(number) >> 44)) % channels; }
static long copies(void) { return queue && workers ? 1 : workers; }

/* These functions append to a frame and return its new end. printf would make the generator the bottleneck. */
static char *put(char *at, const char *bytes, size_t length) { return (char *)memcpy(at, bytes, length) + length; }
static char *put_text(char *at, const char *string) { return put(at, string, strlen(string)); }

static char *put_varint(char *at, uint64_t value)
{
    for (; value > 127; value >>= 7)
        *at++ = (char)(value | 128);
    *at++ = (char)value;
    return at;
}

static char *put_field(char *at, int number, const char *bytes, size_t length)
{
    return put(put_varint(put_varint(at, (uint64_t)number << 3 | 2), length), bytes, length);
}

static char *put_decimal(char *at, size_t value)
{
    if (value > 9)
        at = put_decimal(at, value / 10);
    *at++ = (char)('0' + value % 10);
    return at;
}

static char *put_number(char *at, long number)
{
    for (int shift = 4 * (NUMBER_LENGTH - 1); shift >= 0; shift -= 4)
        *at++ = "0123456789abcdef"[number >> shift & 15];
    return at;
}

/* Reads what put_number() wrote. The number must belong to a message of this run. */
static long read_number(const char *at, const char *what)
{
    long number = 0;
    for (int i = 0; i < NUMBER_LENGTH; i++)
        number = number << 4 | ((at[i] <= '9' ? at[i] - '0' : at[i] - 'a' + 10) & 15);
    char written[NUMBER_LENGTH];
    put_number(written, number);
    if (memcmp(written, at, NUMBER_LENGTH) || number < first || number >= first + sent)
        fail(what, "no such message was published");
    return number;
}

static struct message *message_of(long number) { return (struct message *)messages.bytes + (number - first); }

static void record_latency(struct buffer *latencies, const struct message *message)
{
    if (message->due_ns)
        buffer_add(latencies, &(int64_t){now_ns() - message->due_ns}, sizeof(int64_t));
}

static void flush(struct peer *peer)
{
    wire_write(&peer->session.wire);
    int is_blocked = wire_unsent(&peer->session.wire) > 0;
    if (is_blocked != peer->is_blocked) {
        struct epoll_event event = {.events = EPOLLIN | (is_blocked ? EPOLLOUT : 0), .data.ptr = peer};
        epoll_ctl(poller, EPOLL_CTL_MOD, peer->session.wire.fd, &event);
        peer->is_blocked = is_blocked;
    }
}

static void publish(struct peer *peer, int64_t due_ns)
{
    struct session *session = &peer->session;
    long number = first + sent;
    const struct channel *channel = &names[channel_of(number)];
    size_t size = size_of(number);
    char line[1280], head[256], tail[32], *at = put_text(line, "PUB "), *head_end = head, *tail_end = tail;
    if (jetstream) {
        at = put_text(put(at, channel->name, channel->length), " _INBOX.");
        at = put_number(put_text(put(at, session->identity, IDENTITY_LENGTH), ".ack."), number);
    } else {
        at = put(put_text(put_text(at, session->publish_prefix), "."), channel->name, channel->length);
        at = put(put_text(at, " _STAN.acks."), session->identity, IDENTITY_LENGTH);
        char guid[IDENTITY_LENGTH];
        put_number(put(guid, session->identity + NUMBER_LENGTH, GUID_PREFIX), number);
        head_end = put_field(put_field(head, 1, peer->client, strlen(peer->client)), 2, guid, sizeof guid);
        head_end = put_varint(put_varint(put_field(head_end, 3, channel->name, channel->length), 5 << 3 | 2), size);
        tail_end = put_field(tail, 6, session->identity, IDENTITY_LENGTH);
    }
    at = put_text(put_decimal(put_text(at, " "), (size_t)(head_end - head) + size + (size_t)(tail_end - tail)), "\r\n");
    at = put_number(put(at, head, (size_t)(head_end - head)), number);
    buffer_add(&session->wire.out, line, (size_t)(at - line));
    buffer_add(&session->wire.out, text_of(number), size - NUMBER_LENGTH);
    buffer_add(&session->wire.out, tail, (size_t)(put_text(tail_end, "\r\n") - tail));
    buffer_add(&messages, &(struct message){.due_ns = due_ns, .publisher = (uint16_t)(peer - peers)}, sizeof(struct message));
    peer->outstanding++, sent++, sent_bytes += (long)size;
}

/* The end of the subject in "MSG subject sid …". */
static const char *subject_end(const struct frame *frame) { return memchr(frame->line + 4, ' ', frame->line_length - 4); }

static void take_puback(struct peer *peer, const struct frame *frame)
{
    const char *digits = NULL;
    if (jetstream) {
        if (memmem(frame->data, frame->data_length, "\"error\"", 7) || !memmem(frame->data, frame->data_length, "\"seq\"", 5))
            fail("publish refused", strndup(frame->data, frame->data_length));
        digits = subject_end(frame) - NUMBER_LENGTH;
    } else {
        struct proto_field field;
        for (size_t at = 0; proto_next(frame->data, frame->data_length, &at, &field);) {
            if (field.number == 2 && field.length)
                fail("publish refused", strndup(field.bytes, field.length));
            if (field.number == 1 && field.length == IDENTITY_LENGTH &&
                !memcmp(field.bytes, peer->session.identity + NUMBER_LENGTH, GUID_PREFIX))
                digits = field.bytes + GUID_PREFIX;
        }
    }
    if (!digits)
        fail("PubAck", "no such message was published");
    struct message *message = message_of(read_number(digits, "PubAck"));
    if (message->publisher != peer - peers)
        fail("PubAck", "it reached another publisher");
    if (message->acks++)
        fail("PubAck", "it arrived twice");
    record_latency(&ack_latencies, message);
    peer->outstanding--, acked++;
}

static void verify_delivery(const char *channel, size_t channel_length, const char *data, size_t size)
{
    if (size < NUMBER_LENGTH)
        fail("delivery", "the payload differs");
    long number = read_number(data, "delivery");
    if (size != size_of(number) || memcmp(data + NUMBER_LENGTH, text_of(number), size - NUMBER_LENGTH))
        fail("delivery", "the payload differs");
    const struct channel *expected = &names[channel_of(number)];
    if (channel_length != expected->length || memcmp(channel, expected->name, channel_length))
        fail("delivery", "the channel differs");
    if (message_of(number)->deliveries++ >= copies())
        fail("delivery", "it arrived twice");
    record_latency(&delivery_latencies, message_of(number));
    delivered++;
}

static void take_delivery(struct peer *peer, const struct frame *frame)
{
    char line[SUBJECT_BYTES + 128], *at = put_text(line, "PUB ");
    if (jetstream) {
        verify_delivery(frame->line + 4, (size_t)(subject_end(frame) - frame->line - 4), frame->data, frame->data_length);
        if (!frame->reply || frame->reply_length > SUBJECT_BYTES)
            fail("delivery", "it has no valid ack subject");
        at = put_text(put(at, frame->reply, frame->reply_length), " 4\r\n+ACK\r\n");
    } else {
        struct proto_field field, fields[5] = {0}; /* of MsgProto: 1 is the sequence, 2 the channel and 4 the payload */
        for (size_t position = 0; proto_next(frame->data, frame->data_length, &position, &field);)
            if (field.number >= 0 && field.number < 5)
                fields[field.number] = field;
        verify_delivery(fields[2].bytes, fields[2].length, fields[4].bytes, fields[4].length);
        struct subscription *subscription = &peer->subscriptions[frame->sid - SID_DELIVERY];
        if (!queue && subscription->sequence && fields[1].value != subscription->sequence + 1)
            fail("delivery", "it is out of order");
        subscription->sequence = fields[1].value;
        char ack[128], *end = put_varint(put_varint(put_field(ack, 1, fields[2].bytes, fields[2].length), 2 << 3), fields[1].value);
        at = put_decimal(put_text(put_text(at, subscription->ack_inbox), " "), (size_t)(end - ack));
        at = put_text(put(put_text(at, "\r\n"), ack, (size_t)(end - ack)), "\r\n");
    }
    buffer_add(&peer->session.wire.out, line, (size_t)(at - line));
}

static void receive(struct peer *peer)
{
    struct frame frame;
    wire_read(&peer->session.wire);
    while (wire_next(&peer->session.wire, &frame) != FRAME_INCOMPLETE) {
        if (frame.kind == FRAME_ERROR)
            fail("NATS", strndup(frame.line, frame.line_length));
        else if (frame.kind == FRAME_MESSAGE && frame.sid == SID_PUBACK)
            take_puback(peer, &frame);
        else if (frame.kind == FRAME_MESSAGE && frame.sid >= SID_DELIVERY)
            take_delivery(peer, &frame);
        else
            session_handle_other(&peer->session, &frame);
    }
}

static int may_send(void) { return sent < goal && (!workers || (sent - delivered / copies()) * size_max < LAG_BYTES); }

/* Publishes until the peer's window or socket is full. */
static void fill_window(struct peer *peer)
{
    do {
        while (peer->outstanding < window && may_send() && wire_unsent(&peer->session.wire) < UNSENT_MAX)
            publish(peer, window == 1 ? now_ns() : 0);
        flush(peer);
    } while (peer->outstanding < window && may_send() && !peer->is_blocked);
}

/* Publishes the messages that are due, each from a random publisher that is not waiting. Returns when the next one is due. */
static int64_t publish_due(int64_t due_ns, int64_t now)
{
    while (due_ns <= now && may_send() && sent - acked < publishers * window) {
        struct peer *peer = &peers[draw() % (uint64_t)publishers];
        if (peer->outstanding >= window)
            continue;
        publish(peer, due_ns);
        flush(peer);
        due_ns += (int64_t)(-log((double)((draw() >> 11) + 1) / 0x1p53) * 1e9 / (double)rate);
    }
    return due_ns;
}

static void exchange(long count, long milliseconds)
{
    first += sent;
    sent = acked = delivered = sent_bytes = messages.length = ack_latencies.length = delivery_latencies.length = 0;
    goal = count ? count : INT32_MAX;
    int64_t due_ns = now_ns(), end_ns = due_ns + milliseconds * 1000000, progress_ns = due_ns;
    for (int is_held = 1; acked < goal || delivered < goal * copies();) {
        int64_t now = now_ns(), wait_ns = 100000000;
        if (now - progress_ns > timeout_s * 1000000000)
            fail(acked < sent ? "PubAck" : "delivery", "it did not arrive in time");
        if (milliseconds && now >= end_ns && sent && sent < goal) {
            goal = sent;
            continue;
        }
        if (rate) {
            due_ns = publish_due(due_ns, now);
            if (due_ns > now && sent < goal)
                wait_ns = due_ns - now;
        } else if (is_held && may_send()) {
            for (long i = 0; i < publishers; i++)
                fill_window(&peers[i]);
        }
        is_held = !may_send();
        long replies = acked + delivered;
        struct epoll_event events[64];
        struct timespec timeout = {wait_ns / 1000000000, wait_ns % 1000000000};
        int ready = epoll_pwait2(poller, events, 64, &timeout, NULL);
        if (ready < 0 && errno != EINTR)
            fail("epoll_pwait2", strerror(errno));
        for (int i = 0; i < ready; i++) {
            struct peer *peer = events[i].data.ptr;
            if (events[i].events & ~(uint32_t)EPOLLOUT)
                receive(peer);
            if (rate || peer->subscriptions)
                flush(peer);
            else
                fill_window(peer);
            is_held |= !may_send();
        }
        if (acked + delivered > replies || (acked == sent && delivered == sent * copies()))
            progress_ns = now_ns();
    }
}

/* Returns when the NATS server has processed everything that the peer has sent. */
static void synchronize(struct peer *peer)
{
    struct frame frame;
    buffer_format(&peer->session.wire.out, "PING\r\n");
    session_await(&peer->session, FRAME_PONG, 0, &frame, "PING");
}

static int ascending(const void *left, const void *right)
{
    int64_t a = *(const int64_t *)left, b = *(const int64_t *)right;
    return (a > b) - (a < b);
}

static void print_percentiles(const char *name, struct buffer *latencies)
{
    int64_t *values = (int64_t *)latencies->bytes;
    size_t count = latencies->length / sizeof *values;
    if (!count)
        return;
    qsort(values, count, sizeof *values, ascending);
    printf(",\"%sp50_us\":%.1f,\"%sp99_us\":%.1f", name, (double)values[count / 2] / 1e3, name,
           (double)values[count * 99 / 100] / 1e3);
}

static void run(long count, long milliseconds)
{
    int64_t begin_ns = now_ns();
    exchange(count, milliseconds);
    for (long i = publishers; i < publishers + workers; i++)
        synchronize(&peers[i]);
    printf("{\"messages\":%ld,\"bytes\":%ld,\"delivered\":%ld,\"seconds\":%.6f", acked, sent_bytes, delivered,
           (double)(now_ns() - begin_ns) / 1e9);
    print_percentiles("", &ack_latencies);
    print_percentiles("delivery_", &delivery_latencies);
    puts("}");
}

static void subscribe(struct peer *peer, long channel)
{
    char inbox[96];
    struct buffer request = {0};
    struct frame answer;
    struct proto_field field;
    snprintf(inbox, sizeof inbox, "_INBOX.%.18s%04lx", peer->session.identity + 4, channel);
    buffer_format(&peer->session.wire.out, "SUB %s %ld\r\n", inbox, SID_DELIVERY + channel);
    proto_text(&request, 1, peer->client);
    proto_text(&request, 2, names[channel].name);
    if (queue)
        proto_text(&request, 3, "workers");
    proto_text(&request, 4, inbox);
    proto_varint(&request, 5, MAX_IN_FLIGHT);
    proto_varint(&request, 6, 60);
    session_request(&peer->session, peer->session.subscribe_subject, &request, &answer);
    for (size_t at = 0; proto_next(answer.data, answer.data_length, &at, &field);) {
        if (field.number == 2)
            copy_text(peer->subscriptions[channel].ack_inbox, sizeof peer->subscriptions->ack_inbox, field.bytes, field.length);
        if (field.number == 3 && field.length)
            fail("subscription refused", strndup(field.bytes, field.length));
    }
    free(request.bytes);
}

static void connect_peer(struct peer *peer, int is_worker)
{
    struct session *session = &peer->session;
    snprintf(peer->client, sizeof peer->client, "app-%d-%ld", getpid(), (long)(peer - peers));
    session_open(session, (int)port, cluster, peer->client, timeout_s);
    if (is_worker)
        peer->subscriptions = calloc((size_t)channels, sizeof *peer->subscriptions);
    if (!jetstream) {
        session_register(session, peer->client);
        for (long channel = 0; is_worker && channel < channels; channel++)
            subscribe(peer, channel);
    } else {
        buffer_format(&session->wire.out, "UNSUB %d\r\nSUB _INBOX.%s.ack.* %d\r\n", SID_PUBACK, session->identity, SID_PUBACK);
        if (is_worker)
            buffer_format(&session->wire.out, "SUB workers workers %d\r\n", SID_DELIVERY);
        synchronize(peer);
    }
    epoll_ctl(poller, EPOLL_CTL_ADD, session->wire.fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = peer});
}

static void parse_options(int count, char **arguments)
{
    static const struct {
        const char *name;
        long *value, least, most;
    } numbers[] = {
        {"--port", &port, 1, 65535},          {"--jetstream", &jetstream, 0, 1},
        {"--channels", &channels, 1, 65535},  {"--in-turn", &in_turn, 0, 1},
        {"--min", &size_min, NUMBER_LENGTH, 1 << 24}, {"--max", &size_max, NUMBER_LENGTH, 1 << 24},
        {"--publishers", &publishers, 1, 65535},      {"--window", &window, 1, 1 << 24},
        {"--rate", &rate, 0, 1 << 24},        {"--workers", &workers, 0, 65535},
        {"--queue", &queue, 0, 1},            {"--timeout", &timeout_s, 1, 86400},
        {0},
    };
    for (int i = 1; i < count; i += 2) {
        const char *name = arguments[i], *value = arguments[i + 1];
        int k = 0;
        while (numbers[k].name && strcmp(numbers[k].name, name))
            k++;
        if (!value) {
            fail(name, "a value is needed");
        } else if (numbers[k].name) {
            *numbers[k].value = number_option(value, name);
            char allowed[96];
            snprintf(allowed, sizeof allowed, "must be from %ld to %ld, not %.20s", numbers[k].least, numbers[k].most, value);
            if (*numbers[k].value < numbers[k].least || *numbers[k].value > numbers[k].most)
                fail(name, allowed);
        } else if (!strcmp(name, "--cluster")) {
            cluster = value;
        } else if (!strcmp(name, "--channel")) {
            prefix = value;
        } else {
            fail(name, "unknown option, see the top of traffic.c");
        }
    }
    if (!port)
        fail("--port", "this option is required");
    if (size_max < size_min)
        fail("--max", "must not be less than --min");
    if (strlen(prefix) > 80)
        fail("--channel", "must not be longer than 80 bytes");
}

int main(int count, char **arguments)
{
    parse_options(count, arguments);
    prctl(PR_SET_TIMERSLACK, 1); /* The default slack of 50 µs would count as latency of a paced load. */
    const char *json = "{\"order\":48211,\"customer\":\"m.muster@example.org\",\"items\":[{\"sku\":\"A-17\",\"n\":2}]},";
    text = malloc((size_t)size_max + TEXT_OFFSETS);
    for (long i = 0; i < size_max + TEXT_OFFSETS; i++)
        text[i] = json[(size_t)i % strlen(json)];
    names = calloc((size_t)channels, sizeof *names);
    for (long i = 0; i < channels; i++)
        names[i].length = (size_t)snprintf(names[i].name, sizeof names->name, "%s.%ld", prefix, i);
    peers = calloc((size_t)(publishers + workers), sizeof *peers);
    poller = epoll_create1(0);
    for (long i = 0; i < publishers + workers; i++)
        connect_peer(&peers[i], i >= publishers);
    puts("ready");
    for (long most, milliseconds; fflush(stdout), scanf("%ld %ld", &most, &milliseconds) == 2;)
        run(most, milliseconds);
    for (long i = 0; !jetstream && i < publishers + workers; i++) {
        session_close(&peers[i].session, peers[i].client);
        if (peers[i].session.error_total)
            fail("close", peers[i].session.errors[0].text);
    }
    return 0;
}
