/* Connection and shutdown code shared by the examples. Include it only once per program. */
#include <nats.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Exits with the library's error message if a call failed. */
static void check(natsStatus status, const char *what)
{
    if (status == NATS_OK)
        return;
    const char *reason = nats_GetLastError(NULL);
    fprintf(stderr, "%s: %s\n", what, reason && *reason ? reason : natsStatus_GetText(status));
    exit(EXIT_FAILURE);
}

static void on_lost(stanConnection *connection, const char *reason, void *closure)
{
    (void)connection, (void)closure;
    fprintf(stderr, "connection lost: %s\n", reason); /* the session is lost, so the program must restart */
    _exit(EXIT_FAILURE);
}

static sigset_t end_signals(void)
{
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    return signals;
}

/* Returns `name` followed by the process ID, because client IDs must be unique. */
static inline const char *unique(const char *name)
{
    static char id[64];
    snprintf(id, sizeof id, "%s-%ld", name, (long)getpid());
    return id;
}

static stanConnection *connect_as(const char *client_id)
{
    const char *url = getenv("NATS_URL"), *cluster = getenv("STAN_CLUSTER");
    sigset_t signals = end_signals();
    pthread_sigmask(SIG_BLOCK, &signals, NULL); /* the library's threads inherit this mask, so set it first */
    setvbuf(stdout, NULL, _IOLBF, 0);
    natsOptions *nats = NULL;
    stanConnOptions *options = NULL;
    stanConnection *connection = NULL;
    check(natsOptions_Create(&nats), "options");
    check(natsOptions_SetMaxReconnect(nats, -1), "options");
    check(natsOptions_SetPingInterval(nats, 3000), "options"); /* detects a dead machine */
    check(stanConnOptions_Create(&options), "options");
    check(stanConnOptions_SetNATSOptions(options, nats), "options");
    check(stanConnOptions_SetURL(options, url ? url : "nats://127.0.0.1:4222"), "options");
    check(stanConnOptions_SetConnectionLostHandler(options, on_lost, NULL), "options");
    check(stanConnection_Connect(&connection, cluster ? cluster : "test-cluster", client_id, options), "connect");
    stanConnOptions_Destroy(options);
    natsOptions_Destroy(nats);
    return connection;
}

static void disconnect(stanConnection *connection)
{
    check(stanConnection_Close(connection), "close");
    stanConnection_Destroy(connection);
}

/* Receives messages until SIGINT or SIGTERM, then shuts down cleanly. */
static inline void serve(stanConnection *connection, stanSubscription *subscription, const char *channel)
{
    int number;
    sigset_t signals = end_signals();
    printf("subscribed to %s\n", channel);
    sigwait(&signals, &number);
    check(stanSubscription_Close(subscription), "close"); /* Close keeps a durable; Unsubscribe would delete it */
    stanSubscription_Destroy(subscription);
    disconnect(connection);
}
