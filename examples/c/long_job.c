/* Runs jobs that outlast the ack wait. Each message is a number of seconds. Usage: ./long_job CHANNEL */
#include "streaming.h"

#define ACK_WAIT_MS 1000 /* the job of a crashed worker is retried soon */
#define STEP_MS 250

/* Sends "in_progress", "nak" or "term". A channel name with quotes or backslashes would need JSON escaping. */
static void request(stanConnection *connection, const char *action, const char *channel, unsigned long long sequence)
{
    const char *cluster = getenv("STAN_CLUSTER");
    char subject[256], payload[1024];
    snprintf(subject, sizeof subject, "_STAN.discover.%s.pings", cluster ? cluster : "test-cluster");
    snprintf(payload, sizeof payload, "{\"action\":\"%s\",\"client\":\"%s\",\"channel\":\"%s\",\"sequence\":%llu}", action,
             unique("worker"), channel, sequence);
    natsConnection *nats = NULL;
    natsMsg *reply = NULL;
    if (stanConnection_GetNATSConnection(connection, &nats) != NATS_OK)
        return; /* the program is shutting down */
    natsStatus status = natsConnection_RequestString(&reply, nats, subject, payload, STEP_MS);
    const char *result = status == NATS_OK ? natsMsg_GetData(reply) : natsStatus_GetText(status);
    if (strcmp(result, "{\"ok\":true}") != 0)
        fprintf(stderr, "%s failed: %s\n", action, result);
    natsMsg_Destroy(reply);
    stanConnection_ReleaseNATSConnection(connection);
}

static void on_message(stanConnection *connection, stanSubscription *subscription, const char *channel, stanMsg *message,
                       void *closure)
{
    (void)closure;
    static unsigned long long finished; /* a new leader may have redelivered this job while it ran */
    unsigned long long sequence = stanMsg_GetSequence(message);
    char text[10], *end;
    snprintf(text, sizeof text, "%.*s", stanMsg_GetDataLength(message), stanMsg_GetData(message));
    long long seconds = strtoll(text, &end, 10);
    if (end == text || *end || seconds < 0) {
        request(connection, "term", channel, sequence); /* if a retry could succeed, use "nak" */
        stanMsg_Destroy(message);
        return;
    }
    if (sequence != finished) {
        printf("#%llu started\n", sequence);
        for (long long step = 0; step < seconds * 1000 / STEP_MS; step++) {
            nats_Sleep(STEP_MS); /* one part of the job */
            request(connection, "in_progress", channel, sequence);
        }
        printf("#%llu done\n", sequence);
        finished = sequence;
    }
    if (stanSubscription_AckMsg(subscription, message) != NATS_OK) /* ack last, so a crash causes redelivery */
        fprintf(stderr, "not acknowledged: %s\n", nats_GetLastError(NULL));
    stanMsg_Destroy(message);
}

int main(int count, char **words)
{
    if (count != 2)
        return fprintf(stderr, "usage: %s CHANNEL\n", words[0]), EXIT_FAILURE;
    stanConnection *connection = connect_as(unique("worker"));
    stanSubscription *subscription = NULL;
    stanSubOptions *options = NULL;
    check(stanSubOptions_Create(&options), "options");
    check(stanSubOptions_SetDurableName(options, "orders"), "options"); /* keep the position while no worker runs */
    check(stanSubOptions_SetManualAckMode(options, true), "options");
    check(stanSubOptions_SetAckWait(options, ACK_WAIT_MS), "options");
    check(stanSubOptions_SetMaxInflight(options, 1), "options"); /* the next message goes to an idle worker */
    check(stanConnection_QueueSubscribe(&subscription, connection, words[1], "workers", on_message, NULL, options), "subscribe");
    stanSubOptions_Destroy(options);
    serve(connection, subscription, words[1]);
    return EXIT_SUCCESS;
}
