/* A queue member. Run several to share a channel's messages. Usage: ./worker CHANNEL */
#include "streaming.h"

static void on_message(stanConnection *connection, stanSubscription *subscription, const char *channel, stanMsg *message,
                       void *closure)
{
    (void)connection, (void)channel, (void)closure;
    printf("#%llu %.*s\n", (unsigned long long)stanMsg_GetSequence(message), stanMsg_GetDataLength(message),
           stanMsg_GetData(message)); /* may run twice for a message */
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
    check(stanSubOptions_SetMaxInflight(options, 1), "options"); /* the next message goes to an idle worker */
    check(stanConnection_QueueSubscribe(&subscription, connection, words[1], "workers", on_message, NULL, options), "subscribe");
    stanSubOptions_Destroy(options);
    serve(connection, subscription, words[1]);
    return EXIT_SUCCESS;
}
