#include "tally.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

static int64_t used_ns(void)
{
    struct timespec used;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &used);
    return (int64_t)used.tv_sec * 1000000000 + used.tv_nsec;
}

void tally_begin(struct tally *tally, int has_barrier)
{
    if (has_barrier)
        session_barrier();
    tally->start_ns = now_ns();
    tally->cpu_ns = -used_ns();
}

void tally_end(struct tally *tally)
{
    tally->end_ns = now_ns();
    tally->cpu_ns += used_ns();
}

void tally_report(const struct tally *tally, const char *mode, long count, const struct session *session)
{
    double seconds = (double)(tally->end_ns - tally->start_ns) / 1e9;
    long done = strcmp(mode, "sub") ? tally->acked : tally->different;
    printf("{\"mode\":\"%s\",\"count\":%ld,\"done\":%ld,\"seconds\":%.6f,"
           "\"per_second\":%.1f,\"start_ns\":%" PRId64 ",\"end_ns\":%" PRId64 ",\"cpu_seconds\":%.6f,\"acked\":%ld,"
           "\"received\":%ld,\"different\":%ld,\"redelivered\":%ld,\"unexpected\":%ld,"
           "\"timed_out\":%s,\"errors\":",
           mode, count, done, seconds, seconds > 0 ? (double)done / seconds : 0.0, tally->start_ns, tally->end_ns,
           (double)tally->cpu_ns / 1e9, tally->acked, tally->received, tally->different, tally->redelivered,
           tally->unexpected, tally->timed_out ? "true" : "false");
    session_print_errors(session);
    puts("}");
}
