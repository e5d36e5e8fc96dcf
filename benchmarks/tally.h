/* What a load program counts, when it began and ended, and its result: one line of JSON. */
#ifndef TALLY_H
#define TALLY_H

#include <stdint.h>

#include "session.h"

struct tally {
    long acked, received, different, redelivered, unexpected;
    int timed_out;
    int64_t start_ns, end_ns, cpu_ns;
};

/* Starts the clocks, with a barrier behind it. */
void tally_begin(struct tally *tally, int has_barrier);
void tally_end(struct tally *tally);
/* `session` has the errors. */
void tally_report(const struct tally *tally, const char *mode, long count, const struct session *session);

#endif
