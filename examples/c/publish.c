/* Publishes each argument as a message. Usage: ./publish CHANNEL TEXT... */
#include "streaming.h"

int main(int count, char **words)
{
    if (count < 3)
        return fprintf(stderr, "usage: %s CHANNEL TEXT...\n", words[0]), EXIT_FAILURE;
    stanConnection *connection = connect_as(unique("publish"));
    for (int i = 2; i < count; i++) {
        /* After a timeout, the message may or may not have been stored. */
        check(stanConnection_Publish(connection, words[1], words[i], (int)strlen(words[i])), "publish");
        printf("published %s\n", words[i]);
    }
    disconnect(connection);
    return EXIT_SUCCESS;
}
