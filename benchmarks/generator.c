/* Load generator: a registered STAN client on a raw socket that parses and counts every answer.
 *
 *   generator pub  --port P [options]   N messages with up to W outstanding, to C channels in turn
 *   generator sub  --port P [options]   a subscription that acks every message; ends after N different ones
 *
 * Options: --cluster ID  --client ID  --channel NAME  --channels C  --count N  --size BYTES  --window W
 *          --max-in-flight M  --ack-wait SECONDS  --start new|first  --no-ack
 *          --barrier  --timeout SECONDS (without any answer)
 * With --barrier it prints "ready" when it is registered (subscribed) and starts when a line comes on standard input.
 * With --channels above 1 the channels are NAME.0, NAME.1 and so on.
 * The result is one line of JSON on standard output. Exit status: 0, 1 = errors or timeout, 2 = could not run.
 */
#define _GNU_SOURCE
#include <getopt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "session.h"
#include "tally.h"

enum { FILL_BYTES = 256 * 1024 };

struct options {
    const char *mode, *cluster, *client, *channel, *start;
    int port, barrier, no_ack;
    long count, size, window, max_in_flight, ack_wait_s, timeout_s, channels;
};

/* ---- publishing ---- */

/* Encoded publish frames, one for each channel; the guid's digits are written over for each message. */
struct template {
    struct buffer frame;
    size_t guid_offset;
};

static void make_template(const struct options *options, const struct session *session, long channel,
                          struct template *template)
{
    struct buffer message = {0};
    char guid[IDENTITY_LENGTH + 1], name[SUBJECT_BYTES];
    memset(guid, '0', IDENTITY_LENGTH);
    guid[IDENTITY_LENGTH] = 0;
    snprintf(name, sizeof name, options->channels > 1 ? "%s.%ld" : "%s", options->channel, channel);
    char *data = malloc((size_t)options->size + 1);
    memset(data, 'x', (size_t)options->size);
    proto_text(&message, 1, options->client);
    proto_text(&message, 2, guid);
    template->guid_offset = message.length - IDENTITY_LENGTH;
    proto_text(&message, 3, name);
    if (options->size)
        proto_bytes(&message, 5, data, (size_t)options->size);
    proto_text(&message, 6, session->identity);
    buffer_format(&template->frame, "PUB %s.%s _STAN.acks.%s %zu\r\n", session->publish_prefix, name, session->identity,
                  message.length);
    template->guid_offset += template->frame.length;
    buffer_add(&template->frame, message.bytes, message.length);
    buffer_add(&template->frame, "\r\n", 2);
    free(message.bytes);
    free(data);
}

static void add_publish(struct buffer *out, const struct template *template, long number)
{
    buffer_add(out, template->frame.bytes, template->frame.length);
    char *digit = out->bytes + out->length - template->frame.length + template->guid_offset + IDENTITY_LENGTH;
    for (; number; number /= 10)
        *--digit = (char)('0' + number % 10);
}

/* Number of the publish that a PubAck answers, -1 if the guid is none of ours. */
static long acked_number(struct session *session, const struct frame *frame)
{
    struct proto_field field;
    long number = -1;
    for (size_t at = 0; proto_next(frame->data, frame->data_length, &at, &field);) {
        if (field.number == 1 && field.length == IDENTITY_LENGTH) {
            number = 0;
            for (size_t i = 0; i < field.length; i++) {
                if (field.bytes[i] < '0' || field.bytes[i] > '9')
                    return -1;
                number = number * 10 + (field.bytes[i] - '0');
            }
        }
        if (field.number == 2 && field.length)
            session_count_error(session, field.bytes, field.length);
    }
    return number;
}

static void publish(const struct options *options, struct session *session, struct tally *tally)
{
    struct template *templates = calloc((size_t)options->channels, sizeof *templates);
    for (long channel = 0; channel < options->channels; channel++)
        make_template(options, session, channel, &templates[channel]);
    unsigned char *answered = calloc((size_t)options->count + 1, 1);
    long sent = 0;
    tally_begin(tally, options->barrier);
    int64_t progress_ns = tally->start_ns;
    while (tally->acked < options->count) {
        while (sent < options->count && sent - tally->acked < options->window &&
               wire_unsent(&session->wire) < FILL_BYTES) {
            add_publish(&session->wire.out, &templates[sent % options->channels], sent);
            sent++;
        }
        int may_send = sent < options->count && sent - tally->acked < options->window;
        wire_pump(&session->wire, may_send && wire_unsent(&session->wire) < FILL_BYTES ? 0 : 100);
        struct frame frame;
        while (wire_next(&session->wire, &frame) != FRAME_INCOMPLETE) {
            if (frame.kind != FRAME_MESSAGE || frame.sid != SID_PUBACK) {
                session_handle_other(session, &frame);
                continue;
            }
            long number = acked_number(session, &frame);
            if (number < 0 || number >= sent || answered[number]) {
                tally->unexpected++;
                continue;
            }
            answered[number] = 1;
            progress_ns = now_ns();
            tally->acked++;
        }
        if (now_ns() - progress_ns > options->timeout_s * 1000000000) {
            tally->timed_out = 1;
            break;
        }
    }
    tally_end(tally);
    free(answered);
    for (long channel = 0; channel < options->channels; channel++)
        free(templates[channel].frame.bytes);
    free(templates);
}

/* ---- subscribing ---- */

/* Which sequences were seen. */
struct sightings {
    unsigned char *seen;
    uint64_t capacity, base;
};

struct subscription {
    struct buffer ack_start; /* "PUB <ack inbox> " */
    struct sightings sightings;
};

static void subscribe(const struct options *options, struct session *session, struct subscription *subscription)
{
    struct buffer message = {0};
    char inbox[96], text[SUBJECT_BYTES] = "";
    snprintf(inbox, sizeof inbox, "_INBOX.%s.data", session->identity);
    buffer_format(&session->wire.out, "SUB %s %d\r\n", inbox, SID_DELIVERY);
    proto_text(&message, 1, options->client);
    proto_text(&message, 2, options->channel);
    proto_text(&message, 4, inbox);
    proto_varint(&message, 5, (uint64_t)options->max_in_flight);
    proto_varint(&message, 6, (uint64_t)options->ack_wait_s);
    if (!strcmp(options->start, "first"))
        proto_varint(&message, 10, 4);
    struct frame answer;
    session_request(session, session->subscribe_subject, &message, &answer);
    struct proto_field field;
    for (size_t at = 0; proto_next(answer.data, answer.data_length, &at, &field);) {
        if (field.number == 2)
            copy_text(text, sizeof text, field.bytes, field.length);
        if (field.number == 3 && field.length) {
            copy_text(text, sizeof text, field.bytes, field.length);
            fail("subscribe refused", text);
        }
    }
    buffer_format(&subscription->ack_start, "PUB %s ", text);
    free(message.bytes);
}

/* Notes a sequence; 1 if it is seen for the first time. Grows with the distance to the first sequence seen. */
static int first_sight(struct sightings *sightings, uint64_t sequence)
{
    if (!sightings->base)
        sightings->base = sequence;
    if (sequence < sightings->base)
        fail("delivery", "a sequence below the first one received");
    uint64_t offset = sequence - sightings->base;
    if (offset >= sightings->capacity) {
        uint64_t grown = (offset + 1) * 2;
        sightings->seen = realloc(sightings->seen, grown);
        memset(sightings->seen + sightings->capacity, 0, grown - sightings->capacity);
        sightings->capacity = grown;
    }
    if (sightings->seen[offset])
        return 0;
    return sightings->seen[offset] = 1;
}

/* `ack_head` is the encoded channel of every ack. */
static void add_ack(struct buffer *out, const struct subscription *subscription, const struct buffer *ack_head,
                    uint64_t sequence)
{
    char sequence_bytes[16], digits[24];
    struct buffer number = {.bytes = sequence_bytes, .capacity = sizeof sequence_bytes};
    proto_varint(&number, 2, sequence);
    char *digit = digits + sizeof digits;
    *--digit = '\n';
    *--digit = '\r';
    for (size_t size = ack_head->length + number.length; size; size /= 10)
        *--digit = (char)('0' + size % 10);
    buffer_add(out, subscription->ack_start.bytes, subscription->ack_start.length);
    buffer_add(out, digit, (size_t)(digits + sizeof digits - digit));
    buffer_add(out, ack_head->bytes, ack_head->length);
    buffer_add(out, number.bytes, number.length);
    buffer_add(out, "\r\n", 2);
}

static void receive(const struct options *options, struct session *session, struct tally *tally,
                    struct subscription *subscription, const struct buffer *ack_head, const struct frame *frame)
{
    struct proto_field field;
    uint64_t sequence = 0;
    for (size_t at = 0; proto_next(frame->data, frame->data_length, &at, &field);) {
        if (field.number == 1)
            sequence = field.value;
        if (field.number == 6 && field.value)
            tally->redelivered++;
    }
    tally->received++;
    tally->different += first_sight(&subscription->sightings, sequence);
    if (!options->no_ack)
        add_ack(&session->wire.out, subscription, ack_head, sequence);
}

static void consume(const struct options *options, struct session *session, struct tally *tally)
{
    struct buffer ack_head = {0};
    struct subscription subscription = {0};
    subscribe(options, session, &subscription);
    proto_text(&ack_head, 1, options->channel);
    tally_begin(tally, options->barrier);
    int64_t progress_ns = tally->start_ns;
    while (tally->different < options->count) {
        wire_pump(&session->wire, 100);
        struct frame frame;
        while (wire_next(&session->wire, &frame) != FRAME_INCOMPLETE) {
            if (frame.kind != FRAME_MESSAGE || frame.sid != SID_DELIVERY) {
                session_handle_other(session, &frame);
                continue;
            }
            receive(options, session, tally, &subscription, &ack_head, &frame);
            progress_ns = now_ns();
        }
        if (now_ns() - progress_ns > options->timeout_s * 1000000000) {
            tally->timed_out = 1;
            break;
        }
    }
    struct frame pong;
    buffer_add(&session->wire.out, "PING\r\n", 6);
    session_await(session, FRAME_PONG, 0, &pong, "flush of the acks");
    tally_end(tally);
    if (options->no_ack && options->barrier)
        session_barrier(); /* keeps the messages unacked until the caller has looked */
    free(subscription.ack_start.bytes);
    free(subscription.sightings.seen);
    free(ack_head.bytes);
}

/* ---- options ---- */

static void parse_options(int count, char **arguments, struct options *options)
{
    static const struct option known[] = {
        {"port", 1, 0, 'p'},     {"cluster", 1, 0, 'c'},       {"client", 1, 0, 'i'},  {"channel", 1, 0, 'n'},
        {"count", 1, 0, 'N'},    {"size", 1, 0, 's'},          {"window", 1, 0, 'w'},  {"max-in-flight", 1, 0, 'm'},
        {"start", 1, 0, 'f'},    {"ack-wait", 1, 0, 'a'},      {"no-ack", 0, 0, 'x'},  {"barrier", 0, 0, 'b'},
        {"timeout", 1, 0, 't'},  {"channels", 1, 0, 'C'},      {0, 0, 0, 0}};
    *options = (struct options){.cluster = "test-cluster", .client = "generator", .channel = "bench", .start = "new",
                                .count = 100000, .size = 128, .window = 16384, .max_in_flight = 1024,
                                .ack_wait_s = 30, .timeout_s = 30, .channels = 1};
    for (int choice; (choice = getopt_long(count, arguments, "", known, NULL)) != -1;) {
        switch (choice) {
        case 'p': options->port = (int)number_option(optarg, "--port"); break;
        case 'c': options->cluster = optarg; break;
        case 'i': options->client = optarg; break;
        case 'n': options->channel = optarg; break;
        case 'N': options->count = number_option(optarg, "--count"); break;
        case 's': options->size = number_option(optarg, "--size"); break;
        case 'w': options->window = number_option(optarg, "--window"); break;
        case 'm': options->max_in_flight = number_option(optarg, "--max-in-flight"); break;
        case 'f': options->start = optarg; break;
        case 'a': options->ack_wait_s = number_option(optarg, "--ack-wait"); break;
        case 'x': options->no_ack = 1; break;
        case 'b': options->barrier = 1; break;
        case 't': options->timeout_s = number_option(optarg, "--timeout"); break;
        case 'C': options->channels = number_option(optarg, "--channels"); break;
        default: fail("options", "see the head of generator.c");
        }
    }
    if (optind != count - 1 || !options->port || !options->window || !options->count || !options->channels)
        fail("usage", "generator pub|sub --port P [options]; counts at least 1");
    options->mode = arguments[optind];
    if (strcmp(options->mode, "pub") && strcmp(options->mode, "sub"))
        fail("mode", "pub or sub");
    if (strcmp(options->start, "new") && strcmp(options->start, "first"))
        fail("--start", "new or first");
    if (strcmp(options->mode, "pub") && options->channels > 1)
        fail("--channels", "only of pub");
}

int main(int count, char **arguments)
{
    struct options options;
    struct tally tally = {0};
    static struct session session;
    parse_options(count, arguments, &options);
    session_open(&session, options.port, options.cluster, options.client, options.timeout_s);
    session_register(&session, options.client);
    if (!strcmp(options.mode, "sub"))
        consume(&options, &session, &tally);
    else
        publish(&options, &session, &tally);
    if (!tally.timed_out)
        session_close(&session, options.client);
    tally_report(&tally, options.mode, options.count, &session);
    return tally.timed_out || session.error_total || tally.unexpected;
}
