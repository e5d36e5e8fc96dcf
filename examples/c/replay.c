/* Prints stored messages, then new ones. Usage: ./replay CHANNEL sequence NUMBER, or ... seconds AGO */
#include "streaming.h"

static void on_message(stanConnection *connection, stanSubscription *subscription, const char *channel, stanMsg *message,
                       void *closure)
{
    (void)connection, (void)subscription, (void)channel, (void)closure;
    printf("#%llu %.*s\n", (unsigned long long)stanMsg_GetSequence(message), stanMsg_GetDataLength(message),
           stanMsg_GetData(message));
    stanMsg_Destroy(message);
}

int main(int count, char **words)
{
    if (count != 4)
        return fprintf(stderr, "usage: %s CHANNEL sequence|seconds NUMBER\n", words[0]), EXIT_FAILURE;
    stanConnection *connection = connect_as(unique("replay"));
    stanSubscription *subscription = NULL;
    stanSubOptions *options = NULL;
    check(stanSubOptions_Create(&options), "options");
    if (strcmp(words[2], "sequence") == 0)
        check(stanSubOptions_StartAtSequence(options, strtoull(words[3], NULL, 10)), "options");
    else
        check(stanSubOptions_StartAtTimeDelta(options, atoll(words[3]) * 1000), "options");
    check(stanConnection_Subscribe(&subscription, connection, words[1], on_message, NULL, options), "subscribe");
    stanSubOptions_Destroy(options);
    serve(connection, subscription, words[1]);
    return EXIT_SUCCESS;
}
