/* The inner loop over the frames of a socket read. scan.py is the reference implementation, and documents it.
 *
 * The input comes from the network. It is read only through spans, which `take` cuts after it has checked the
 * length. Functions that return an Outcome have set an exception if it is FAILED.
 */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <structmember.h>

#define SIZE_DIGITS_MAX 9
#define DATA_LENGTH_BYTES_MAX 3
#define ACKED_SEQUENCE_BYTES_MAX 9
#define VARINT_BYTES_MAX 10
#define ROOM_MARGIN_BYTES 128
#define TIMESTAMP_STEP_NS 257
#define PUB_ACK_FRAMING_MAX 9 /* three digits, CRLF, the guid's tag and length, CRLF */

/* Protobuf tags: the field number times 8, plus 2 if the field has a length. */
enum { PUB_CLIENT_ID = 0x0A, PUB_GUID = 0x12, PUB_SUBJECT = 0x1A, PUB_DATA = 0x2A };
enum { MSG_SEQUENCE = 0x08, MSG_SUBJECT = 0x12, MSG_DATA = 0x22, MSG_TIMESTAMP = 0x28 };
enum { ACK_SUBJECT = 0x0A, ACK_SEQUENCE = 0x10, PUB_ACK_GUID = 0x0A };

typedef enum { FAILED = -1, HANDED_BACK, DONE } Outcome;

typedef struct {
    const unsigned char *at;
    Py_ssize_t size;
} Span;

typedef struct {
    unsigned char bytes[1 + VARINT_BYTES_MAX];
    Py_ssize_t size;
    uint64_t high; /* the encoded value without its lowest 14 bits */
} TimestampField;

/* The class in tally.py. */
typedef struct {
    PyObject_HEAD
    unsigned long long count, size;
} Tally;

static PyMemberDef tally_members[] = {{"count", T_ULONGLONG, offsetof(Tally, count), 0, NULL},
                                      {"size", T_ULONGLONG, offsetof(Tally, size), 0, NULL},
                                      {NULL, 0, 0, 0, NULL}};

static PyTypeObject tally_type = {PyVarObject_HEAD_INIT(NULL, 0).tp_name = "server.broker.ingest._scan.Tally",
                                  .tp_basicsize = sizeof(Tally), .tp_flags = Py_TPFLAGS_DEFAULT,
                                  .tp_members = tally_members};

/* What the current control line leads to. It is kept while its key repeats. All references are owned. */
typedef struct {
    Span line, key;
    PyObject *channel, *window; /* both NULL if the frames are ignored */
    PyObject *encoded_name;
    /* Only with a channel: */
    PyObject *publishers, *messages;
    PyObject *settled_guids; /* NULL if there are none */
    Span publisher;          /* the last one that was found in `publishers` */
    Tally *tally;            /* of that publisher */
    uint64_t seq;            /* written back to the channel by `leave_route` */
    long long room;          /* negative if it is unlimited, and otherwise written back too */
    uint64_t timestamp_ns;   /* of the newest message, and written back too */
    /* Only with a window, from its first ack on: */
    PyObject *acked_seqs;
} Route;

typedef struct {
    PyObject *channels, *windows, *ignored, *reply_head; /* borrowed from the arguments */
    PyObject *batch_channels, *acked;                    /* owned */
    PyObject *served;                                    /* owned; NULL if it is empty */
    PyObject *record;                                    /* owned; a function or None */
    uint64_t timestamp_ns;                               /* written back to the batch by `finish_batch` */
    Py_ssize_t max_size, max_channels, count, payload_bytes, frame_bytes;
    Route route;
    TimestampField timestamp_field;
    Span reply;         /* the reply subject of the last publish, which a publisher uses for all channels */
    PyObject *ack_head; /* the head of a PubAck to `reply`; owned */
    unsigned char *pub_acks;
    Py_ssize_t pub_acks_size, pub_acks_capacity;
} Scan;

/* Attribute names, interned once. */
static struct {
    PyObject *acks, *channel, *channels, *encoded_name, *messages, *room, *seq, *served, *settled_guids, *size;
    PyObject *timestamp_ns, *ack_all, *ahead, *counts, *floor, *next_seq, *record;
} names;

/* ---- reading and writing bytes */

static Span span_of(PyObject *bytes)
{
    return (Span){(const unsigned char *)PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes)};
}

static PyObject *bytes_of(Span span)
{
    return PyBytes_FromStringAndSize((const char *)span.at, span.size);
}

static bool is_equal(Span one, Span other)
{
    return one.at && other.at && one.size == other.size && memcmp(one.at, other.at, (size_t)one.size) == 0;
}

/* Move the first `size` bytes of `input` to `taken`, if there are that many. */
static bool take(Span *input, Py_ssize_t size, Span *taken)
{
    if (size < 0 || size > input->size)
        return false;
    *taken = (Span){input->at, size};
    *input = (Span){input->at + size, input->size - size};
    return true;
}

static bool take_tag(Span *input, unsigned char tag)
{
    Span taken;
    return input->size > 0 && input->at[0] == tag && take(input, 1, &taken);
}

static bool take_varint(Span *input, int max_bytes, uint64_t *value)
{
    Span byte;
    *value = 0;
    for (int i = 0; i < max_bytes && take(input, 1, &byte); i++) {
        *value |= (uint64_t)(byte.at[0] & 127) << 7 * i;
        if (byte.at[0] < 128)
            return true;
    }
    return false;
}

/* Take a length of less than 128 and that many ASCII characters. Protobuf would refuse text that is not UTF-8. */
static bool take_text(Span *input, Span *text)
{
    uint64_t length;
    if (!take_varint(input, 1, &length) || !take(input, (Py_ssize_t)length, text))
        return false;
    unsigned char bits = 0;
    for (Py_ssize_t i = 0; i < text->size; i++)
        bits |= text->at[i];
    return bits < 128;
}

static bool take_channel_name(Span *input, const Route *route)
{
    Span expected = span_of(route->encoded_name), found;
    return take(input, expected.size, &found) && is_equal(found, expected);
}

/* Take a complete frame. `line` is its control line without the last space and the size. */
static bool take_frame(Span *input, Span *line, Span *payload)
{
    Py_ssize_t end = 0;
    for (;; end++) {
        const unsigned char *found = memchr(input->at + end, '\r', (size_t)(input->size - end));
        if (!found || (end = found - input->at) + 1 == input->size)
            return false;
        if (input->at[end + 1] == '\n')
            break;
    }
    Py_ssize_t space = end - 1, size = 0;
    for (Py_ssize_t scale = 1; space >= 0 && input->at[space] != ' '; space--, scale *= 10) {
        if (input->at[space] < '0' || input->at[space] > '9' || end - space > SIZE_DIGITS_MAX)
            return false;
        size += scale * (input->at[space] - '0');
    }
    Span skipped;
    return space < end - 1 && take(input, space, line) && take(input, end + 2 - space, &skipped) &&
           take(input, size, payload) && take(input, 2, &skipped);
}

static unsigned char *put(unsigned char *out, Span span)
{
    memcpy(out, span.at, (size_t)span.size);
    return out + span.size;
}

static unsigned char *put_varint(unsigned char *out, uint64_t number)
{
    for (; number > 127; number >>= 7)
        *out++ = (unsigned char)(number | 128);
    *out++ = (unsigned char)number;
    return out;
}

/* ---- Python objects */

static PyObject *attribute(PyObject *object, PyObject *name, PyTypeObject *type)
{
    PyObject *value = PyObject_GetAttr(object, name);
    if (value && !PyObject_TypeCheck(value, type)) {
        PyErr_Format(PyExc_TypeError, "%U must be of type %s", name, type->tp_name);
        Py_CLEAR(value);
    }
    return value;
}

/* Read the `timestamp_ns` of a channel or a batch. An imported message may have a negative one, which counts as 0. */
static Outcome read_timestamp(PyObject *object, uint64_t *time_ns)
{
    PyObject *value = PyObject_GetAttr(object, names.timestamp_ns);
    long long number = value ? PyLong_AsLongLong(value) : -1;
    Py_XDECREF(value);
    *time_ns = number < 0 ? 0 : (uint64_t)number;
    return number < 0 && PyErr_Occurred() ? FAILED : DONE;
}

/* The next two functions consume the reference to `value`, which is NULL if it could not be created. */
static Outcome append_new(PyObject *list, PyObject *value)
{
    int status = value ? PyList_Append(list, value) : -1;
    Py_XDECREF(value);
    return status < 0 ? FAILED : DONE;
}

static Outcome set_new(PyObject *object, PyObject *name, PyObject *value)
{
    int status = value ? PyObject_SetAttr(object, name, value) : -1;
    Py_XDECREF(value);
    return status < 0 ? FAILED : DONE;
}

/* Return 1 if `container` has the bytes of `span`, 0 if not, and -1 on error. */
static int contains(PyObject *container, Span span)
{
    PyObject *key = bytes_of(span);
    int found = key ? PySequence_Contains(container, key) : -1;
    Py_XDECREF(key);
    return found;
}

/* ---- routes */

static void release_route(Route *route)
{
    Py_XDECREF(route->channel);
    Py_XDECREF(route->window);
    Py_XDECREF(route->encoded_name);
    Py_XDECREF(route->publishers);
    Py_XDECREF(route->tally);
    Py_XDECREF(route->messages);
    Py_XDECREF(route->settled_guids);
    Py_XDECREF(route->acked_seqs);
    *route = (Route){0};
}

static Outcome leave_route(Route *route)
{
    Outcome outcome = route->seq ? set_new(route->channel, names.seq, PyLong_FromUnsignedLongLong(route->seq)) : DONE;
    if (outcome == DONE && route->timestamp_ns)
        outcome = set_new(route->channel, names.timestamp_ns, PyLong_FromUnsignedLongLong(route->timestamp_ns));
    if (outcome == DONE && route->channel && route->room >= 0)
        outcome = set_new(route->channel, names.room, PyLong_FromLongLong(route->room));
    release_route(route);
    return outcome;
}

static Outcome set_ack_head(Scan *scan, Span reply)
{
    if (!is_equal(reply, scan->reply)) {
        scan->reply = reply;
        Py_CLEAR(scan->ack_head);
        PyObject *subject = bytes_of(reply);
        scan->ack_head = subject ? PyObject_CallOneArg(scan->reply_head, subject) : NULL;
        Py_XDECREF(subject);
    }
    Py_ssize_t head_size = scan->ack_head ? PyBytes_Size(scan->ack_head) : -1;
    return head_size < 0 ? FAILED : head_size ? DONE : HANDED_BACK;
}

static Outcome enter_channel(Scan *scan, PyObject *pair, Span reply)
{
    Route *route = &scan->route;
    if (!PyTuple_Check(pair) || PyTuple_GET_SIZE(pair) != 2 || !PyDict_Check(PyTuple_GET_ITEM(pair, 1))) {
        PyErr_SetString(PyExc_TypeError, "the route of a publish must be a channel and a dict of publishers");
        return FAILED;
    }
    route->channel = Py_NewRef(PyTuple_GET_ITEM(pair, 0));
    route->publishers = Py_NewRef(PyTuple_GET_ITEM(pair, 1));
    PyObject *room = attribute(route->channel, names.room, &PyLong_Type);
    route->room = room ? PyLong_AsLongLong(room) : -1;
    Py_XDECREF(room);
    Outcome outcome = route->room < 0 && PyErr_Occurred() ? FAILED : set_ack_head(scan, reply);
    if (outcome != DONE)
        return outcome;
    PyObject *seq;
    if (!(route->encoded_name = attribute(route->channel, names.encoded_name, &PyBytes_Type)) ||
        !(route->messages = attribute(route->channel, names.messages, &PyList_Type)) ||
        !(route->settled_guids = PyObject_GetAttr(route->channel, names.settled_guids)) ||
        read_timestamp(route->channel, &route->timestamp_ns) == FAILED ||
        !(seq = attribute(route->channel, names.seq, &PyLong_Type)))
        return FAILED;
    route->seq = PyLong_AsUnsignedLongLong(seq);
    Py_DECREF(seq);
    if (PyAnySet_Check(route->settled_guids) && PySet_GET_SIZE(route->settled_guids) == 0)
        Py_CLEAR(route->settled_guids);
    return PyErr_Occurred() ? FAILED : DONE;
}

static Outcome enter_window(Route *route)
{
    PyObject *channel = PyObject_GetAttr(route->window, names.channel);
    route->encoded_name = channel ? attribute(channel, names.encoded_name, &PyBytes_Type) : NULL;
    Py_XDECREF(channel);
    return route->encoded_name ? DONE : FAILED;
}

/* Look up `MSG <subject> <sid> [reply]`. */
static Outcome enter_route(Scan *scan, Span line)
{
    Route *route = &scan->route;
    Span reply = line, key_span = line, space;
    Py_ssize_t spaces = 0, last_space = 0;
    for (const unsigned char *at = line.at; (at = memchr(at, ' ', (size_t)(line.at + line.size - at))); at++) {
        spaces++;
        last_space = at - line.at;
    }
    if (spaces == 2)
        reply.size = 0;
    else if (spaces != 3 || !take(&reply, last_space, &key_span) || !take(&reply, 1, &space))
        return HANDED_BACK;
    if (route->channel && is_equal(key_span, route->key)) { /* another publisher to the same channel */
        route->line = line;
        return set_ack_head(scan, reply);
    }
    if (leave_route(route) == FAILED)
        return FAILED;
    route->line = line;
    route->key = key_span;
    PyObject *key = bytes_of(key_span);
    if (!key)
        return FAILED;
    Outcome outcome = FAILED;
    PyObject *pair = PyDict_GetItemWithError(scan->channels, key);
    if (pair) {
        outcome = enter_channel(scan, pair, reply);
    } else if (!PyErr_Occurred() && (route->window = Py_XNewRef(PyDict_GetItemWithError(scan->windows, key)))) {
        outcome = enter_window(route);
    } else if (!PyErr_Occurred()) {
        int is_ignored = PySequence_Contains(scan->ignored, key);
        outcome = is_ignored < 0 ? FAILED : is_ignored ? DONE : HANDED_BACK;
    }
    Py_DECREF(key);
    return outcome;
}

/* ---- publishes */

/* Split a PubMsg into the field that identifies its client, its guid, and its data with the length. */
static bool split_publish(Span input, const Route *route, Span *publisher, Span *guid, Span *body)
{
    Span client_field = input, skipped;
    if (take_tag(&input, PUB_CLIENT_ID) && !take_text(&input, &skipped))
        return false;
    client_field.size -= input.size;
    if (!take_tag(&input, PUB_GUID) || !take_text(&input, guid) || guid->size == 0 || !take_tag(&input, PUB_SUBJECT) ||
        !take_channel_name(&input, route) || !take_tag(&input, PUB_DATA))
        return false;
    *body = input;
    uint64_t length;
    /* A varint that ends with 0 is padded, and must not be stored. */
    if (!take_varint(&input, DATA_LENGTH_BYTES_MAX, &length) || input.at[-1] == 0 ||
        !take(&input, (Py_ssize_t)length, &skipped))
        return false;
    body->size -= input.size;
    *publisher = input.size ? input : client_field;
    return true;
}

/* Encode the last field of a MsgProto. Only the first two bytes of its value differ between most neighbours. */
static Span encode_timestamp(TimestampField *field, uint64_t time_ns)
{
    if (field->high && field->high == time_ns >> 14) {
        field->bytes[1] = (unsigned char)(time_ns | 128);
        field->bytes[2] = (unsigned char)(time_ns >> 7 | 128);
    } else {
        field->bytes[0] = MSG_TIMESTAMP;
        field->size = put_varint(field->bytes + 1, time_ns) - field->bytes;
        field->high = time_ns >> 14;
    }
    return (Span){field->bytes, field->size};
}

static PyObject *encode_message(uint64_t seq, Span name, Span body, Span timestamp)
{
    unsigned char start[1 + VARINT_BYTES_MAX + 1], *out = start;
    *out++ = MSG_SEQUENCE;
    out = put_varint(out, seq);
    *out++ = MSG_SUBJECT;
    Span head = {start, out - start};
    PyObject *message = PyBytes_FromStringAndSize(NULL, head.size + name.size + 1 + body.size + timestamp.size);
    if (message) {
        out = put(put((unsigned char *)PyBytes_AS_STRING(message), head), name);
        *out++ = MSG_DATA;
        put(put(out, body), timestamp);
    }
    return message;
}

static Outcome add_pub_ack(Scan *scan, Span guid)
{
    Span head = span_of(scan->ack_head), crlf = {(const unsigned char *)"\r\n", 2};
    Py_ssize_t needed = scan->pub_acks_size + head.size + guid.size + PUB_ACK_FRAMING_MAX;
    if (needed > scan->pub_acks_capacity) {
        unsigned char *larger = needed < PY_SSIZE_T_MAX / 2 ? PyMem_Realloc(scan->pub_acks, 2 * (size_t)needed) : NULL;
        if (!larger) {
            PyErr_NoMemory();
            return FAILED;
        }
        scan->pub_acks = larger;
        scan->pub_acks_capacity = 2 * needed;
    }
    unsigned char *out = put(scan->pub_acks + scan->pub_acks_size, head);
    int size = 2 + (int)guid.size; /* at most 129 */
    if (size >= 100)
        *out++ = '1';
    if (size >= 10)
        *out++ = (unsigned char)('0' + size / 10 % 10);
    *out++ = (unsigned char)('0' + size % 10);
    out = put(out, crlf);
    *out++ = PUB_ACK_GUID;
    *out++ = (unsigned char)guid.size;
    scan->pub_acks_size = put(put(out, guid), crlf) - scan->pub_acks;
    return DONE;
}

static Outcome set_publisher(Route *route, Span publisher)
{
    PyObject *key = bytes_of(publisher);
    PyObject *tally = key ? PyDict_GetItemWithError(route->publishers, key) : NULL;
    Py_XDECREF(key);
    if (!tally)
        return PyErr_Occurred() ? FAILED : HANDED_BACK;
    if (!Py_IS_TYPE(tally, &tally_type)) {
        PyErr_SetString(PyExc_TypeError, "each publisher must have a Tally");
        return FAILED;
    }
    Py_XSETREF(route->tally, (Tally *)Py_NewRef(tally));
    route->publisher = publisher;
    return DONE;
}

static Outcome add_publish(Scan *scan, Span payload, Py_ssize_t frame_size)
{
    Route *route = &scan->route;
    Span publisher, guid, body;
    if (payload.size > scan->max_size || !split_publish(payload, route, &publisher, &guid, &body))
        return HANDED_BACK;
    Outcome outcome = is_equal(publisher, route->publisher) ? DONE : set_publisher(route, publisher);
    if (outcome != DONE)
        return outcome;
    int is_settled = route->settled_guids ? contains(route->settled_guids, guid) : 0;
    if (!is_settled && scan->served)
        is_settled = contains(scan->served, guid);
    if (is_settled)
        return is_settled < 0 ? FAILED : HANDED_BACK;
    if (route->room >= 0) {
        if (route->room < payload.size + ROOM_MARGIN_BYTES)
            return HANDED_BACK;
        route->room -= payload.size + ROOM_MARGIN_BYTES;
    }
    route->timestamp_ns = Py_MAX(route->timestamp_ns + TIMESTAMP_STEP_NS, scan->timestamp_ns);
    scan->timestamp_ns += TIMESTAMP_STEP_NS;
    if (PyList_GET_SIZE(route->messages) == 0) {
        if (PyList_Append(scan->batch_channels, route->channel) < 0)
            return FAILED;
        scan->max_channels--;
    }
    Span timestamp = encode_timestamp(&scan->timestamp_field, route->timestamp_ns);
    PyObject *message = encode_message(route->seq + 1, span_of(route->encoded_name), body, timestamp);
    if (append_new(route->messages, message) == FAILED)
        return FAILED;
    route->seq++;
    route->tally->count++;
    route->tally->size += (size_t)payload.size;
    scan->count++;
    scan->payload_bytes += payload.size;
    scan->frame_bytes += frame_size;
    if (scan->record != Py_None) {
        PyObject *result = PyObject_CallFunction(scan->record, "y#y#", guid.at, guid.size, payload.at, payload.size);
        if (!result)
            return FAILED;
        Py_DECREF(result);
    }
    return add_pub_ack(scan, guid);
}

/* ---- acks */

static Outcome add_ack(Scan *scan, Span input)
{
    Route *route = &scan->route;
    uint64_t seq;
    if (!take_tag(&input, ACK_SUBJECT) || !take_channel_name(&input, route) || !take_tag(&input, ACK_SEQUENCE) ||
        !take_varint(&input, ACKED_SEQUENCE_BYTES_MAX, &seq) || input.size || !seq)
        return HANDED_BACK;
    if (!route->acked_seqs) {
        PyObject *empty = PyList_New(0);
        route->acked_seqs = empty ? Py_XNewRef(PyDict_SetDefault(scan->acked, route->window, empty)) : NULL;
        Py_XDECREF(empty);
        if (!route->acked_seqs)
            return FAILED;
    }
    return append_new(route->acked_seqs, PyLong_FromUnsignedLongLong(seq));
}

/* Return a field that is a non-negative number. An exception that is already set is kept. */
static uint64_t number_field(PyObject *object, PyObject *name)
{
    PyObject *value = PyErr_Occurred() ? NULL : PyObject_GetAttr(object, name);
    uint64_t number = value ? PyLong_AsUnsignedLongLong(value) : 0;
    Py_XDECREF(value);
    return number;
}

/* The first case of `AckWindow.ack_all`: acks in order only raise the floor. A queue member's own window is empty. */
static Outcome raise_floor(PyObject *window, PyObject *seqs)
{
    uint64_t floor = number_field(window, names.floor), next_seq = number_field(window, names.next_seq);
    if (PyErr_Occurred() || !PyList_Check(seqs) || (uint64_t)PyList_GET_SIZE(seqs) > next_seq - floor)
        return PyErr_Occurred() ? FAILED : HANDED_BACK;
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(seqs); i++) {
        if (PyLong_AsUnsignedLongLong(PyList_GET_ITEM(seqs, i)) != floor++)
            return PyErr_Occurred() ? FAILED : HANDED_BACK;
    }
    uint64_t ahead = number_field(window, names.ahead);
    PyObject *counts = PyErr_Occurred() ? NULL : attribute(window, names.counts, &PyDict_Type);
    Outcome outcome = !counts ? FAILED : ahead || PyDict_GET_SIZE(counts) ? HANDED_BACK : DONE;
    Py_XDECREF(counts);
    return outcome == DONE ? set_new(window, names.floor, PyLong_FromUnsignedLongLong(floor)) : outcome;
}

static PyObject *apply_acks(PyObject *Py_UNUSED(module), PyObject *acked)
{
    if (!PyDict_Check(acked))
        return PyErr_Format(PyExc_TypeError, "the acks must be a dict");
    PyObject *window, *seqs;
    for (Py_ssize_t position = 0; !PyErr_Occurred() && PyDict_Next(acked, &position, &window, &seqs);) {
        if (raise_floor(window, seqs) == HANDED_BACK)
            Py_XDECREF(PyObject_CallMethodOneArg(window, names.ack_all, seqs));
    }
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* ---- the loop */

/* Process frames, and leave the first unprocessed one at the start of `input`. */
static Outcome scan_frames(Scan *scan, Span *input)
{
    Span rest = *input, line, payload;
    while (scan->max_channels > 0 && take_frame(&rest, &line, &payload)) {
        Outcome outcome = is_equal(line, scan->route.line) ? DONE : enter_route(scan, line);
        if (outcome == DONE && scan->route.channel)
            outcome = add_publish(scan, payload, input->size - rest.size);
        else if (outcome == DONE && scan->route.window)
            outcome = add_ack(scan, payload);
        if (outcome != DONE)
            return outcome;
        *input = rest;
    }
    return DONE;
}

/* Add the PubAcks and the size of the publishes to the batch, and advance its timestamp. */
static Outcome finish_batch(const Scan *scan, PyObject *batch)
{
    if (!scan->count)
        return DONE;
    if (set_new(batch, names.timestamp_ns, PyLong_FromUnsignedLongLong(scan->timestamp_ns)) == FAILED)
        return FAILED;
    PyObject *acks = attribute(batch, names.acks, &PyList_Type);
    Outcome outcome = acks ? append_new(acks, bytes_of((Span){scan->pub_acks, scan->pub_acks_size})) : FAILED;
    Py_XDECREF(acks);
    PyObject *before = outcome == DONE ? PyObject_GetAttr(batch, names.size) : NULL;
    PyObject *added = before ? PyLong_FromSsize_t(scan->frame_bytes) : NULL;
    outcome = set_new(batch, names.size, added ? PyNumber_Add(before, added) : NULL);
    Py_XDECREF(before);
    Py_XDECREF(added);
    return outcome;
}

static PyObject *scan(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Scan state = {0};
    PyObject *data, *routes, *batch, *result = NULL;
    Py_ssize_t pos;
    if (!PyArg_ParseTuple(arguments, "SnO!Onn:scan", &data, &pos, &PyTuple_Type, &routes, &batch, &state.max_size,
                          &state.max_channels) ||
        !PyArg_ParseTuple(routes, "O!O!OO:scan", &PyDict_Type, &state.channels, &PyDict_Type, &state.windows,
                          &state.ignored, &state.reply_head))
        return NULL;
    Span input = span_of(data), skipped;
    if (!take(&input, pos, &skipped))
        return PyErr_Format(PyExc_ValueError, "position %zd is outside the %zd bytes of data", pos, input.size);
    if (!(state.served = PyObject_GetAttr(batch, names.served)))
        return NULL;
    if (PyAnySet_Check(state.served) && PySet_GET_SIZE(state.served) == 0)
        Py_CLEAR(state.served);
    if ((state.batch_channels = attribute(batch, names.channels, &PyList_Type)) &&
        (state.record = PyObject_GetAttr(batch, names.record)) &&
        read_timestamp(batch, &state.timestamp_ns) != FAILED && (state.acked = PyDict_New()) &&
        scan_frames(&state, &input) != FAILED && leave_route(&state.route) != FAILED &&
        finish_batch(&state, batch) != FAILED)
        result = Py_BuildValue("nnnO", PyBytes_GET_SIZE(data) - input.size, state.count, state.payload_bytes,
                               state.acked);
    release_route(&state.route);
    Py_XDECREF(state.batch_channels);
    Py_XDECREF(state.served);
    Py_XDECREF(state.record);
    Py_XDECREF(state.acked);
    Py_XDECREF(state.ack_head);
    PyMem_Free(state.pub_acks);
    return result;
}

static PyMethodDef functions[] = {
    {"scan", scan, METH_VARARGS, NULL}, {"apply_acks", apply_acks, METH_O, NULL}, {NULL, NULL, 0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_scan", .m_size = -1, .m_methods = functions};

#define INTERN(name) (names.name = PyUnicode_InternFromString(#name))

PyMODINIT_FUNC PyInit__scan(void)
{
    if (!INTERN(acks) || !INTERN(channel) || !INTERN(channels) || !INTERN(encoded_name) || !INTERN(messages) ||
        !INTERN(seq) || !INTERN(settled_guids) || !INTERN(size) || !INTERN(timestamp_ns) || !INTERN(ack_all) ||
        !INTERN(ahead) || !INTERN(counts) || !INTERN(floor) || !INTERN(next_seq) || !INTERN(served) || !INTERN(room) ||
        !INTERN(record))
        return NULL;
    tally_type.tp_new = PyType_GenericNew;
    PyObject *module = PyModule_Create(&definition);
    if (module && PyModule_AddType(module, &tally_type) < 0)
        Py_CLEAR(module);
    return module;
}
