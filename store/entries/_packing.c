/* The loops over the messages of a block. packing.py is the reference implementation, and documents the functions. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <string.h>

#define LENGTH_BYTES 4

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

static PyObject *pack(PyObject *Py_UNUSED(module), PyObject *argument)
{
    PyObject *messages = PySequence_Fast(argument, "messages must be a sequence");
    if (!messages)
        return NULL;
    PyObject *table = NULL, *content = NULL, *result = NULL;
    /* Allocating bytes runs no Python code, so the sequence cannot change between the two loops. */
    Py_ssize_t count = PySequence_Fast_GET_SIZE(messages), size = 0;
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t length = PyBytes_Size(PySequence_Fast_GET_ITEM(messages, i));
        if (length < 0)
            goto done;
        if ((uint64_t)length > UINT32_MAX || length > PY_SSIZE_T_MAX - size) {
            PyErr_SetString(PyExc_OverflowError, "the messages are too large for a block");
            goto done;
        }
        size += length;
    }
    if (!(table = PyBytes_FromStringAndSize(NULL, count * LENGTH_BYTES)) ||
        !(content = PyBytes_FromStringAndSize(NULL, size)))
        goto done;
    unsigned char *lengths = (unsigned char *)PyBytes_AS_STRING(table);
    char *out = PyBytes_AS_STRING(content);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *message = PySequence_Fast_GET_ITEM(messages, i);
        size_t length = (size_t)PyBytes_GET_SIZE(message);
        for (int shift = 0; shift < 8 * LENGTH_BYTES; shift += 8)
            *lengths++ = (unsigned char)(length >> shift);
        memcpy(out, PyBytes_AS_STRING(message), length);
        out += length;
    }
    result = PyTuple_Pack(2, table, content);
done:
    Py_XDECREF(table);
    Py_XDECREF(content);
    Py_DECREF(messages);
    return result;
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

static PyMethodDef functions[] = {
    {"pack", pack, METH_O, NULL},
    {"unpack", unpack, METH_VARARGS, NULL},
    {"content_bytes", content_bytes, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_packing", .m_methods = functions};

PyMODINIT_FUNC PyInit__packing(void)
{
    return PyModuleDef_Init(&definition);
}
