/* The loop that puts messages into NATS frames. frames.py is the reference implementation, and documents it. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>

static int count_digits(Py_ssize_t number)
{
    int digits = 1;
    for (; number >= 10; number /= 10)
        digits++;
    return digits;
}

static char *put(char *out, const char *bytes, Py_ssize_t size)
{
    memcpy(out, bytes, (size_t)size);
    return out + size;
}

static char *put_number(char *out, Py_ssize_t number)
{
    int digits = count_digits(number);
    for (int i = digits - 1; i >= 0; i--, number /= 10)
        out[i] = (char)('0' + number % 10);
    return out + digits;
}

static PyObject *join_frames(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *heads, *messages;
    if (!PyArg_ParseTuple(arguments, "O!O!:join_frames", &PyList_Type, &heads, &PyList_Type, &messages))
        return NULL;
    Py_ssize_t count = PyList_GET_SIZE(messages), total = 0;
    if (PyList_GET_SIZE(heads) != count) {
        PyErr_SetString(PyExc_ValueError, "there must be one head for each message");
        return NULL;
    }
    /* Allocating bytes runs no Python code, so the lists cannot change between the two loops. */
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t head_size = PyBytes_Size(PyList_GET_ITEM(heads, i));
        Py_ssize_t size = head_size < 0 ? -1 : PyBytes_Size(PyList_GET_ITEM(messages, i));
        if (size < 0)
            return NULL;
        size_t frame_size = (size_t)head_size + (size_t)count_digits(size) + 2 + (size_t)size + 2;
        if (frame_size > (size_t)(PY_SSIZE_T_MAX - total))
            return PyErr_NoMemory();
        total += (Py_ssize_t)frame_size;
    }
    PyObject *frames = PyBytes_FromStringAndSize(NULL, total);
    if (!frames)
        return NULL;
    char *out = PyBytes_AS_STRING(frames);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *head = PyList_GET_ITEM(heads, i), *message = PyList_GET_ITEM(messages, i);
        out = put(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head));
        out = put(put_number(out, PyBytes_GET_SIZE(message)), "\r\n", 2);
        out = put(put(out, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message)), "\r\n", 2);
    }
    return frames;
}

static PyMethodDef functions[] = {{"join_frames", join_frames, METH_VARARGS, NULL}, {NULL, NULL, 0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_frames", .m_methods = functions};

PyMODINIT_FUNC PyInit__frames(void)
{
    return PyModuleDef_Init(&definition);
}
