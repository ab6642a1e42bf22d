// A load generator, closed-loop by default. One thread of Python would be slower than the servers.
//
//   load [-v BYTES] [-r RATE [-o]] [-i SECONDS] [-f] PORT WORK KEYS CLIENTS PIPELINE SECONDS
//
//   -v  length of string values; by default about 500 bytes
//   -r  maximum number of requests a second
//   -o  open loop: RATE * SECONDS requests are due at fixed times, from which their latency counts,
//       so that a stall also affects the requests that had to wait for a free connection
//   -i  prints a report at this interval, instead of one at the end
//   -f  sends READONLY first, so that a follower answers from its own copy
//
// WORK is a name in WORKS. A finite work ends after KEYS requests, and each work after SECONDS.
// A report has: requests a second, p99 in ms, requests, errors, missing values, p99.9 in ms.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <inttypes.h>
#include <math.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum {
  ELEMENTS = 300,      // of each collection
  SLACK = 1024,        // bytes of a request or a reply besides a value of a given length
  MIN_BUFFER = 1 << 20,
  MAX_SAMPLES = 1 << 23,
  MAX_BACKLOG_SECONDS = 120,
};

static uint64_t keys, random_state;
static int value_bytes;
static char *value;

static void fail(const char *what) {
  fprintf(stderr, "load: %s\n", what);
  exit(1);
}

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

// Keys and values

// Xorshift.
static uint64_t draw(void) {
  random_state ^= random_state << 13;
  random_state ^= random_state >> 7;
  return random_state ^= random_state << 17;
}

// Spreads neighboring ranks over all keys, so that hot keys do not share pages.
static uint64_t scatter(uint64_t rank) { return rank * 2654435761u % keys; }

// With the exponent 1.
static uint64_t zipf(void) { return scatter(pow(keys, (draw() >> 11) / 0x1p53) - 1); }

// Writes a session to `value`: repeated field names, random identifiers and numbers.
static int make_session(uint64_t key) {
  int length = sprintf(value,
      "{\"user_id\":%" PRIu64 ",\"token\":\"%016" PRIx64 "%016" PRIx64 "\",\"email\":\"u%" PRIx64
      "@example.org\",\"created_at\":%" PRIu64 ",\"roles\":[\"member\"],\"agent\":\"Mozilla/5.0 "
      "(X11; Linux x86_64) Gecko/20100101 Firefox/%" PRIu64 ".0\",\"cart\":[",
      key, draw(), draw(), draw() >> 24, 1700000000 + draw() % 99999999, 100 + draw() % 40);
  for (int items = 2 + draw() % 3; value_bytes ? length < value_bytes : items > 0; items--) {
    length += sprintf(value + length,
        "{\"product_id\":\"%" PRIx64 "\",\"quantity\":%" PRIu64 ",\"price_cents\":%" PRIu64
        ",\"currency\":\"EUR\"}%s",
        draw() >> 16, draw() % 9, draw() % 99999, value_bytes || items > 1 ? "," : "]}");
  }
  return value_bytes ? value_bytes : length;
}

#define KEY "$17\r\nsession:%09" PRIu64 "\r\n"

static int get(char *out, uint64_t key) { return sprintf(out, "*2\r\n$3\r\nGET\r\n" KEY, key); }

static int set(char *out, uint64_t key) {
  int length = make_session(key);
  return sprintf(out, "*3\r\n$3\r\nSET\r\n" KEY "$%d\r\n%.*s\r\n", key, length, length, value);
}

// These keys have names of their own, so a missing session is always a fault.
static int set_expiring(char *out, uint64_t key) {
  int length = make_session(key);
  return sprintf(out,
      "*4\r\n$5\r\nSETEX\r\n$17\r\nexpires:%09" PRIu64 "\r\n$2\r\n%" PRIu64 "\r\n$%d\r\n%.*s\r\n",
      key, 10 + draw() % 90, length, length, value);
}

// The works. Each writes its request with the given number, and returns the length.

static int get_uniform(char *out, uint64_t number) { return get(out, draw() % keys); }
static int get_zipf(char *out, uint64_t number) { return get(out, zipf()); }
static int get_hot(char *out, uint64_t number) { return get(out, scatter(draw() % (keys / 20))); }
static int set_uniform(char *out, uint64_t number) { return set(out, draw() % keys); }

static int mixed_zipf(char *out, uint64_t number) {
  return draw() & 64 ? get(out, zipf()) : set(out, zipf());
}

static int script_uniform(char *out, uint64_t number) {
  return sprintf(out, "*4\r\n$4\r\nEVAL\r\n$32\r\nreturn redis.call('GET',KEYS[1])\r\n$1\r\n1\r\n" KEY,
      draw() % keys);
}

static int soak(char *out, uint64_t number) {
  uint64_t tenth = draw() % 10;
  if (tenth < 7) return get(out, zipf());
  return tenth < 9 ? set(out, draw() % keys) : set_expiring(out, draw() % keys);
}

// Collections grow in turn, as the timelines of many users do.
static uint64_t owners(void) { return keys / ELEMENTS; }

static int fill_hashes(char *out, uint64_t number) {
  return sprintf(out,
      "HSET inbox:%" PRIu64 " m%" PRIu64 " from=%016" PRIx64 ";subject=%016" PRIx64 "%016" PRIx64
      ";folder=inbox;flags=unread;priority=normal\r\n",
      number % owners(), number / owners(), draw(), draw(), draw());
}

static int fill_timelines(char *out, uint64_t number) {
  return sprintf(out, "ZADD timeline:%" PRIu64 " %" PRIu64 " post:%016" PRIx64 "%016" PRIx64 "\r\n",
      number % owners(), number, draw(), draw());
}

static int hgetall(char *out, uint64_t number) {
  return sprintf(out, "HGETALL inbox:%" PRIu64 "\r\n", draw() % owners());
}

static int zrange(char *out, uint64_t number) {
  return sprintf(out, "ZREVRANGE timeline:%" PRIu64 " 0 49\r\n", draw() % owners());
}

static const struct work {
  const char *name;
  int (*request)(char *out, uint64_t number);
  bool is_finite;
} WORKS[] = {
    {"fill-strings", set, true},
    {"get-all", get, true},
    {"get-uniform", get_uniform},
    {"get-zipf", get_zipf},
    {"get-hot", get_hot},
    {"script-uniform", script_uniform},
    {"mixed-zipf", mixed_zipf},
    {"set-uniform", set_uniform},
    {"soak", soak},
    {"fill-hashes", fill_hashes, true},
    {"fill-timelines", fill_timelines, true},
    {"hgetall", hgetall},
    {"zrange", zrange},
};

static const struct work *find_work(const char *name) {
  for (size_t i = 0; i < sizeof WORKS / sizeof *WORKS; i++) {
    if (!strcmp(WORKS[i].name, name)) return &WORKS[i];
  }
  fail("unknown work");
  return NULL;
}

// Reports

static struct { double since; long replies, errors, missing, samples; } tally;
static float waits[MAX_SAMPLES];

static int ascending(const void *left, const void *right) {
  float a = *(const float *)left, b = *(const float *)right;
  return (a > b) - (a < b);
}

// Prints the tally, and starts a new one.
static void report(void) {
  double took = now() - tally.since;
  qsort(waits, tally.samples, sizeof *waits, ascending);
  double p99 = tally.samples ? waits[tally.samples * 99 / 100] : took;
  double p999 = tally.samples ? waits[tally.samples * 999 / 1000] : took;
  printf("%.0f %.2f %ld %ld %ld %.2f\n", tally.replies / took, p99 * 1e3, tally.replies,
      tally.errors, tally.missing, p999 * 1e3);
  fflush(stdout);
  memset(&tally, 0, sizeof tally);
  tally.since = now();
}

// Connections

struct client {
  int socket;
  char *input;
  long used, awaited;
  double sent_at;
};

static int connect_to(int port, bool reads_follower) {
  struct sockaddr_in address = {
      .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
  int fd = socket(AF_INET, SOCK_STREAM, 0);
  if (connect(fd, (struct sockaddr *)&address, sizeof address)) fail("cannot connect");
  setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  if (reads_follower) {
    char reply[5];
    bool is_answered = write(fd, "READONLY\r\n", 10) == 10 && recv(fd, reply, 5, MSG_WAITALL) == 5;
    if (!is_answered || reply[0] != '+') fail("READONLY was refused");
  }
  return fd;
}

// The end of the reply that begins at `start`, or NULL if it is incomplete.
static char *skip_reply(char *start, char *end) {
  char *rest = memchr(start, '\n', end - start);
  if (!rest++) return NULL;
  long length = atol(start + 1);
  if (*start == '$' && length >= 0) return length + 2 <= end - rest ? rest + length + 2 : NULL;
  while (*start == '*' && length-- > 0 && rest) rest = skip_reply(rest, end);
  return rest;
}

// Reads and counts the replies that have arrived. Returns their number.
static long receive(struct client *client, long capacity) {
  long length = read(client->socket, client->input + client->used, capacity - client->used);
  if (length <= 0) fail("the server closed a connection");
  char *start = client->input, *end = start + client->used + length, *next;
  long replies = 0;
  for (; replies < client->awaited && (next = skip_reply(start, end)); start = next, replies++) {
    tally.errors += *start == '-';
    tally.missing += (*start == '$' && start[1] == '-') || (*start == '*' && atol(start + 1) <= 0);
  }
  client->used = end - start;
  memmove(client->input, start, client->used);
  client->awaited -= replies;
  tally.replies += replies;
  if (!client->awaited && tally.samples < MAX_SAMPLES) waits[tally.samples++] = now() - client->sent_at;
  return replies;
}

int main(int argc, char **argv) {
  double rate = 0, interval = INFINITY;
  bool reads_follower = false, is_open_loop = false;
  for (int option; (option = getopt(argc, argv, "v:r:i:fo")) != -1;) {
    if (option == 'v') value_bytes = atoi(optarg);
    else if (option == 'r') rate = atof(optarg);
    else if (option == 'i') interval = atof(optarg);
    else if (option == 'f') reads_follower = true;
    else if (option == 'o') is_open_loop = true;
    else return 2;
  }
  if (is_open_loop && !rate) fail("-o needs -r");
  if (argc - optind != 6) fail("expected PORT WORK KEYS CLIENTS PIPELINE SECONDS");
  argv += optind;
  const struct work *work = find_work(argv[1]);
  int count = atoi(argv[3]), pipeline = atoi(argv[4]);
  keys = atol(argv[2]);
  if (keys < ELEMENTS) fail("too few keys");
  random_state = now() * 1e9;
  signal(SIGPIPE, SIG_IGN);

  long capacity = MIN_BUFFER + (long)pipeline * (value_bytes + SLACK);
  char *output = malloc(capacity);
  value = malloc(value_bytes + SLACK);
  struct client clients[count];
  struct pollfd fds[count];
  for (int i = 0; i < count; i++) {
    clients[i] = (struct client){connect_to(atoi(argv[0]), reads_follower), malloc(capacity)};
    fds[i] = (struct pollfd){clients[i].socket, POLLIN};
  }

  uint64_t sent = 0, answered = 0, total = work->is_finite ? keys : UINT64_MAX;
  double end = (tally.since = now()) + atof(argv[5]), next_send = tally.since;
  if (is_open_loop) {
    total = rate * atof(argv[5]);
    end += MAX_BACKLOG_SECONDS;
    prctl(PR_SET_TIMERSLACK, 1);
  }
  while (now() < end && answered < total) {
    // After a stall, the rate may exceed its cap only briefly.
    if (!is_open_loop) next_send = fmax(next_send, now() - 0.1);
    for (struct client *client = clients; client < clients + count; client++) {
      if (client->awaited || (rate && next_send > now())) continue;
      long length = 0;
      for (; client->awaited < pipeline && sent < total; client->awaited++) {
        length += work->request(output + length, sent++);
      }
      client->sent_at = is_open_loop ? next_send : now();
      if (rate) next_send += client->awaited / rate;
      if (length && write(client->socket, output, length) != length) fail("cannot send");
    }
    double timeout = rate ? 0.001 : 0.1;
    bool can_send = sent < total && sent - answered < count;
    if (is_open_loop && can_send) timeout = fmin(timeout, fmax(0, next_send - now()));
    ppoll(fds, count, &(struct timespec){.tv_nsec = timeout * 1e9}, NULL);
    for (int i = 0; i < count; i++) {
      if (fds[i].revents) answered += receive(&clients[i], capacity);
    }
    // The last report must not cover only a moment.
    if (now() - tally.since >= interval && now() + interval / 2 < end && answered < total) report();
  }
  if (work->is_finite || is_open_loop) tally.errors += total - answered;
  report();
}
