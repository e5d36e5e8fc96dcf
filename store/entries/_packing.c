/* The loops over messages, blocks and Append operations. packing.py is the reference, and documents the functions. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <string.h>

#define LENGTH_BYTES 4
#define HEADER_BYTES 8
#define LOST_TAG 0x28

#define VERSION_TAG 0x08
#define TIME_TAG 0x10
#define OPERATION_TAG 0x1a
#define APPEND_TAG 0x2a
#define APPEND_FIELDS 5 /* They are varints with the numbers 1 to 5, and only the last one is signed. */
#define APPEND_HEAD_BYTES 4
#define APPEND_MAX_BYTES (APPEND_HEAD_BYTES + APPEND_FIELDS * 11)

static uint32_t length_at(const Py_buffer *table, Py_ssize_t index)
{
    const unsigned char *at = (const unsigned char *)table->buf + index * LENGTH_BYTES;
    return at[0] | (uint32_t)at[1] << 8 | (uint32_t)at[2] << 16 | (uint32_t)at[3] << 24;
}

/* Add up the lengths in a table. Returns -1 with an exception set if the table is malformed. */
static int sum_lengths(const Py_buffer *table, uint64_t *sum)
{
    if (table->len % LENGTH_BYTES) {
        PyErr_SetString(PyExc_ValueError, "the size of the table is not a multiple of 4");
        return -1;
    }
    *sum = 0;
    for (Py_ssize_t i = 0; i < table->len / LENGTH_BYTES; i++)
        *sum += length_at(table, i);
    return 0;
}

static PyObject *pack(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *messages;
    Py_ssize_t max_bytes;
    if (!PyArg_ParseTuple(arguments, "On:pack", &messages, &max_bytes) ||
        !(messages = PySequence_Fast(messages, "messages must be a sequence")))
        return NULL;
    PyObject *body = NULL;
    /* Allocating bytes runs no Python code, so the sequence cannot change between the two loops. */
    Py_ssize_t count = PySequence_Fast_GET_SIZE(messages), size = 0;
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t length = PyBytes_Size(PySequence_Fast_GET_ITEM(messages, i));
        if (length < 0)
            goto done;
        if ((uint64_t)length > UINT32_MAX) {
            PyErr_SetString(PyExc_OverflowError, "a message is too large for a block");
            goto done;
        }
        if (max_bytes < LENGTH_BYTES || length > max_bytes - size - LENGTH_BYTES) {
            body = PyBytes_FromStringAndSize(NULL, 0);
            goto done;
        }
        size += LENGTH_BYTES + length;
    }
    if (!(body = PyBytes_FromStringAndSize(NULL, size)))
        goto done;
    unsigned char *lengths = (unsigned char *)PyBytes_AS_STRING(body), *out = lengths + count * LENGTH_BYTES;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *message = PySequence_Fast_GET_ITEM(messages, i);
        size_t length = (size_t)PyBytes_GET_SIZE(message);
        for (int shift = 0; shift < 8 * LENGTH_BYTES; shift += 8)
            *lengths++ = (unsigned char)(length >> shift);
        memcpy(out, PyBytes_AS_STRING(message), length);
        out += length;
    }
done:
    Py_DECREF(messages);
    return body;
}

static PyObject *messages_end(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *messages;
    Py_ssize_t start, room;
    if (!PyArg_ParseTuple(arguments, "O!nn:messages_end", &PyList_Type, &messages, &start, &room))
        return NULL;
    if (start < 0)
        return PyErr_Format(PyExc_ValueError, "start %zd is negative", start);
    for (Py_ssize_t end = start; end < PyList_GET_SIZE(messages); end++) {
        Py_ssize_t length = PyBytes_Size(PyList_GET_ITEM(messages, end));
        if (length < 0)
            return NULL;
        if (room < LENGTH_BYTES || length > room - LENGTH_BYTES)
            return PyLong_FromSsize_t(end > start ? end : start + 1);
        room -= LENGTH_BYTES + length;
    }
    return PyLong_FromSsize_t(PyList_GET_SIZE(messages));
}

static PyObject *split_content(const Py_buffer *table, const Py_buffer *content)
{
    Py_ssize_t count = table->len / LENGTH_BYTES, offset = 0, i = 0;
    PyObject *messages = PyList_New(count);
    if (!messages)
        return NULL;
    /* Each length is checked where it is used, because the table may be a view of memory that others can write. */
    for (; i < count; i++) {
        uint64_t length = length_at(table, i);
        if (length > (uint64_t)(content->len - offset))
            break;
        PyObject *message = PyBytes_FromStringAndSize((const char *)content->buf + offset, (Py_ssize_t)length);
        if (!message) {
            Py_DECREF(messages);
            return NULL;
        }
        PyList_SET_ITEM(messages, i, message);
        offset += (Py_ssize_t)length;
    }
    if (i == count && offset == content->len && table->len % LENGTH_BYTES == 0)
        return messages;
    Py_DECREF(messages);
    PyErr_SetString(PyExc_ValueError, "the lengths do not add up to the size of the content");
    return NULL;
}

static PyObject *unpack(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Py_buffer table, content;
    if (!PyArg_ParseTuple(arguments, "y*y*:unpack", &table, &content))
        return NULL;
    PyObject *messages = split_content(&table, &content);
    PyBuffer_Release(&table);
    PyBuffer_Release(&content);
    return messages;
}

static PyObject *content_bytes(PyObject *Py_UNUSED(module), PyObject *argument)
{
    Py_buffer table;
    if (PyObject_GetBuffer(argument, &table, PyBUF_SIMPLE) < 0)
        return NULL;
    uint64_t sum;
    int status = sum_lengths(&table, &sum);
    PyBuffer_Release(&table);
    return status < 0 ? NULL : PyLong_FromUnsignedLongLong(sum);
}

/* ---- checking and merging blocks */

typedef struct {
    Py_buffer view;
    Py_ssize_t begin; /* the offset of the first message */
} Block;

/* Open the block at `index`. Returns -1 with an exception set on failure. Otherwise the caller releases its view. */
static int open_block(PyObject *blocks, Py_ssize_t index, Block *block)
{
    PyObject *item = PySequence_GetItem(blocks, index);
    int status = item ? PyObject_GetBuffer(item, &block->view, PyBUF_SIMPLE) : -1;
    Py_XDECREF(item);
    if (status < 0)
        return -1;
    if (block->view.len >= HEADER_BYTES) {
        uint64_t begin = HEADER_BYTES + (uint64_t)length_at(&block->view, 0) * LENGTH_BYTES;
        block->begin = (Py_ssize_t)begin;
        if (begin <= (uint64_t)block->view.len)
            return 0;
    }
    PyBuffer_Release(&block->view);
    PyErr_SetString(PyExc_ValueError, "a block is shorter than its header and table");
    return -1;
}

static PyObject *checked_count(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *checksum, *block;
    Py_buffer view;
    if (!PyArg_UnpackTuple(arguments, "checked_count", 2, 2, &checksum, &block) ||
        PyObject_GetBuffer(block, &view, PyBUF_SIMPLE) < 0)
        return NULL;
    Py_ssize_t size = view.len;
    uint32_t count = size < HEADER_BYTES ? 0 : length_at(&view, 0), expected = count ? length_at(&view, 1) : 0;
    uint64_t end = HEADER_BYTES + (uint64_t)count * LENGTH_BYTES;
    for (uint32_t i = 0; i < count && end <= (uint64_t)size; i++)
        end += length_at(&view, HEADER_BYTES / LENGTH_BYTES + (Py_ssize_t)i);
    PyBuffer_Release(&view);
    if (!count || end != (uint64_t)size)
        Py_RETURN_NONE;
    PyObject *body = PySequence_GetSlice(block, HEADER_BYTES, size);
    PyObject *result = body ? PyObject_CallOneArg(checksum, body) : NULL;
    Py_XDECREF(body);
    if (!result)
        return NULL;
    unsigned long found = PyLong_AsUnsignedLong(result);
    Py_DECREF(result);
    if (PyErr_Occurred())
        return NULL;
    return found == expected ? PyLong_FromUnsignedLong(count) : Py_NewRef(Py_None);
}

static PyObject *run_end(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *blocks;
    Py_ssize_t start, max_bytes, end;
    if (!PyArg_ParseTuple(arguments, "O!nn:run_end", &PyList_Type, &blocks, &start, &max_bytes))
        return NULL;
    long long size = HEADER_BYTES;
    int is_run_lost = 0;
    for (end = start; end < PyList_GET_SIZE(blocks); end++) {
        Block block;
        if (open_block(blocks, end, &block) < 0)
            return NULL;
        int is_lost = block.begin < block.view.len && ((const char *)block.view.buf)[block.begin] == LOST_TAG;
        size += block.view.len - HEADER_BYTES;
        PyBuffer_Release(&block.view);
        if (end > start && (size > max_bytes || is_lost != is_run_lost))
            break;
        is_run_lost = is_lost;
    }
    return PyLong_FromSsize_t(end);
}

static PyObject *join_blocks(PyObject *Py_UNUSED(module), PyObject *argument)
{
    Py_ssize_t count = PySequence_Size(argument), opened = 0, table_bytes = 0, size = 0;
    if (count < 0)
        return NULL;
    Block *blocks = PyMem_Calloc((size_t)count, sizeof(Block));
    if (!blocks)
        return PyErr_NoMemory();
    PyObject *body = NULL;
    while (opened < count) {
        if (open_block(argument, opened, &blocks[opened]) < 0)
            goto done;
        const Block *block = &blocks[opened++];
        if (block->view.len > PY_SSIZE_T_MAX - size) {
            PyErr_NoMemory();
            goto done;
        }
        table_bytes += block->begin - HEADER_BYTES;
        size += block->view.len - HEADER_BYTES;
    }
    if (!(body = PyBytes_FromStringAndSize(NULL, size)))
        goto done;
    char *table = PyBytes_AS_STRING(body), *content = table + table_bytes;
    for (const Block *block = blocks; block < blocks + count; block++) {
        const char *data = block->view.buf;
        memcpy(table, data + HEADER_BYTES, (size_t)(block->begin - HEADER_BYTES));
        memcpy(content, data + block->begin, (size_t)(block->view.len - block->begin));
        table += block->begin - HEADER_BYTES;
        content += block->view.len - block->begin;
    }
done:
    while (opened)
        PyBuffer_Release(&blocks[--opened].view);
    PyMem_Free(blocks);
    return body ? Py_BuildValue("nN", table_bytes / LENGTH_BYTES, body) : NULL;
}

/* ---- Append operations in an envelope */

/* Write the envelope's field for one row. Returns the end of the output, or NULL with an exception set. */
static unsigned char *write_append(unsigned char *head, PyObject *row)
{
    if (!PyTuple_Check(row) || PyTuple_GET_SIZE(row) != APPEND_FIELDS) {
        PyErr_SetString(PyExc_TypeError, "a row must be a tuple of 5 integers");
        return NULL;
    }
    unsigned char *out = head + APPEND_HEAD_BYTES;
    for (int number = 1; number <= APPEND_FIELDS; number++) {
        PyObject *item = PyTuple_GET_ITEM(row, number - 1);
        uint64_t value = number < APPEND_FIELDS ? PyLong_AsUnsignedLongLong(item) : (uint64_t)PyLong_AsLongLong(item);
        if (value == UINT64_MAX && PyErr_Occurred())
            return NULL;
        if (!value)
            continue;
        *out++ = (unsigned char)(number << 3);
        for (; value > 0x7f; value >>= 7)
            *out++ = (unsigned char)(value | 0x80);
        *out++ = (unsigned char)value;
    }
    head[0] = OPERATION_TAG;
    head[1] = (unsigned char)(out - head - 2);
    head[2] = APPEND_TAG;
    head[3] = (unsigned char)(out - head - APPEND_HEAD_BYTES);
    return out;
}

static PyObject *write_appends(PyObject *Py_UNUSED(module), PyObject *argument)
{
    PyObject *rows = PySequence_Tuple(argument);
    if (!rows)
        return NULL;
    Py_ssize_t count = PyTuple_GET_SIZE(rows);
    unsigned char *begin = PyMem_Calloc((size_t)count, APPEND_MAX_BYTES), *out = begin;
    if (!begin)
        PyErr_NoMemory();
    for (Py_ssize_t i = 0; out && i < count; i++)
        out = write_append(out, PyTuple_GET_ITEM(rows, i));
    PyObject *result = out ? PyBytes_FromStringAndSize((const char *)begin, out - begin) : NULL;
    PyMem_Free(begin);
    Py_DECREF(rows);
    return result;
}

/* Returns the end of the varint at `at`, or NULL if it is truncated or exceeds 64 bits. */
static const unsigned char *read_varint(const unsigned char *at, const unsigned char *end, uint64_t *value)
{
    *value = 0;
    for (int shift = 0; at < end && (shift < 63 || *at <= 1); shift += 7) {
        *value |= (uint64_t)(*at & 0x7f) << shift;
        if (*at++ < 0x80)
            return at;
    }
    return NULL;
}

/* Returns the end of the envelope's field at `at`, or NULL unless it is an Append that has only the known fields. */
static const unsigned char *read_append(const unsigned char *at, const unsigned char *end, uint64_t *values)
{
    if (end - at < APPEND_HEAD_BYTES || at[0] != OPERATION_TAG || at[1] > 0x7f || at[2] != APPEND_TAG ||
        at[1] != at[3] + 2 || at[3] > end - at - APPEND_HEAD_BYTES)
        return NULL;
    end = at + APPEND_HEAD_BYTES + at[3];
    at += APPEND_HEAD_BYTES;
    for (int number = 1; number <= APPEND_FIELDS; number++) {
        values[number - 1] = 0;
        if (at < end && *at == number << 3 && !(at = read_varint(at + 1, end, &values[number - 1])))
            return NULL;
    }
    return at == end ? end : NULL;
}

/* Returns the end of the envelope's field at `at`, or NULL if it is unknown or incomplete. */
static const unsigned char *skip_field(const unsigned char *at, const unsigned char *end)
{
    uint64_t value;
    if (at == end || (*at != VERSION_TAG && *at != TIME_TAG && *at != OPERATION_TAG))
        return NULL;
    const unsigned char *next = read_varint(at + 1, end, &value);
    if (!next || *at != OPERATION_TAG)
        return next;
    return value <= (uint64_t)(end - next) ? next + value : NULL;
}

static PyObject *find_appends(PyObject *Py_UNUSED(module), PyObject *envelope)
{
    Py_ssize_t size = PyBytes_Size(envelope), position = 0;
    PyObject *rows = size < 0 ? NULL : PyList_New(0);
    if (!rows)
        return NULL;
    const unsigned char *data = (const unsigned char *)PyBytes_AS_STRING(envelope), *end = data + size;
    const unsigned char *first = data, *at, *next;
    uint64_t values[APPEND_FIELDS];
    for (; !read_append(first, end, values) && (next = skip_field(first, end)); first = next)
        position += *first == OPERATION_TAG;
    for (at = first; (next = read_append(at, end, values)); at = next) {
        PyObject *row = Py_BuildValue("KKKKL", (unsigned long long)values[0], (unsigned long long)values[1],
                                      (unsigned long long)values[2], (unsigned long long)values[3],
                                      (long long)values[4]);
        int status = row ? PyList_Append(rows, row) : -1;
        Py_XDECREF(row);
        if (status < 0) {
            Py_DECREF(rows);
            return NULL;
        }
    }
    return Py_BuildValue("Nnnn", rows, position, (Py_ssize_t)(first - data), (Py_ssize_t)(at - data));
}

static PyMethodDef functions[] = {
    {"pack", pack, METH_VARARGS, NULL},
    {"checked_count", checked_count, METH_VARARGS, NULL},
    {"run_end", run_end, METH_VARARGS, NULL},
    {"join_blocks", join_blocks, METH_O, NULL},
    {"write_appends", write_appends, METH_O, NULL},
    {"find_appends", find_appends, METH_O, NULL},
    {"messages_end", messages_end, METH_VARARGS, NULL},
    {"unpack", unpack, METH_VARARGS, NULL},
    {"content_bytes", content_bytes, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_packing", .m_methods = functions};

PyMODINIT_FUNC PyInit__packing(void)
{
    return PyModuleDef_Init(&definition);
}
