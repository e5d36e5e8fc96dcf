/* Copies a crash report from its file to the log, in a signal handler. crash.py explains why. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <poll.h>
#include <signal.h>
#include <unistd.h>

#define CHUNK_BYTES 512 /* a writable pipe accepts this much without blocking */
#define WAIT_MAX_MS 1000

static const int FATAL_SIGNALS[] = {SIGSEGV, SIGBUS, SIGABRT, SIGFPE, SIGILL};
static const char NO_REPORT[] = "Fatal Python error: the server has crashed, and could not write the report\n";

static volatile sig_atomic_t report_file = -1, log_file = -1;

/* A log that nobody reads must not keep the crashed process alive. */
static int write_log(const char *text, ssize_t size)
{
    struct pollfd writable = {.fd = log_file, .events = POLLOUT};
    return poll(&writable, 1, WAIT_MAX_MS) == 1 && write(log_file, text, size) == size;
}

static void on_crash(int number)
{
    char chunk[CHUNK_BYTES];
    off_t offset = 0;
    ssize_t size;
    while ((size = pread(report_file, chunk, sizeof chunk, offset)) > 0 && write_log(chunk, size))
        offset += size;
    if (report_file >= 0 && offset == 0 && size <= 0)
        write_log(NO_REPORT, sizeof NO_REPORT - 1);
    signal(number, SIG_DFL);
    raise(number);
}

static PyObject *copy_on_crash(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    int source, target;
    if (!PyArg_ParseTuple(arguments, "ii", &source, &target))
        return NULL;
    report_file = source;
    log_file = target;
    struct sigaction action = {.sa_handler = on_crash, .sa_flags = SA_NODEFER | SA_ONSTACK};
    sigemptyset(&action.sa_mask);
    for (size_t i = 0; i < sizeof FATAL_SIGNALS / sizeof *FATAL_SIGNALS; i++)
        if (sigaction(FATAL_SIGNALS[i], &action, NULL) < 0)
            return PyErr_SetFromErrno(PyExc_OSError);
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {{"copy_on_crash", copy_on_crash, METH_VARARGS, NULL}, {NULL, NULL, 0, NULL}};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_crash", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit__crash(void)
{
    return PyModule_Create(&definition);
}
