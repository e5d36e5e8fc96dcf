/* Prints new messages until Ctrl-C. Usage: ./subscribe CHANNEL */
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
    if (count != 2)
        return fprintf(stderr, "usage: %s CHANNEL\n", words[0]), EXIT_FAILURE;
    stanConnection *connection = connect_as(unique("subscribe"));
    stanSubscription *subscription = NULL;
    check(stanConnection_Subscribe(&subscription, connection, words[1], on_message, NULL, NULL), "subscribe");
    serve(connection, subscription, words[1]);
    return EXIT_SUCCESS;
}
