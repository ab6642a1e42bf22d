/* SipHash-1-3 (Aumasson and Bernstein, 2012) under a random key for each process. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "keyed_hash.h"

static uint64_t key[2];

/* Runs before `main`, so that the key is constant by the time that threads exist. */
__attribute__((constructor)) static void choose_key(void) {
  if (getentropy(key, sizeof key) != 0) {
    perror("cannot get a random key for Lua's hash tables");
    exit(EXIT_FAILURE);
  }
}

static inline uint64_t rotate(uint64_t word, int bits) {
  return word << bits | word >> (64 - bits);
}

static inline void mix(uint64_t v[4]) {
  v[0] += v[1];
  v[2] += v[3];
  v[1] = rotate(v[1], 13) ^ v[0];
  v[3] = rotate(v[3], 16) ^ v[2];
  v[0] = rotate(v[0], 32) + v[3];
  v[2] += v[1];
  v[1] = rotate(v[1], 17) ^ v[2];
  v[3] = rotate(v[3], 21) ^ v[0];
  v[2] = rotate(v[2], 32);
}

static inline void absorb(uint64_t v[4], uint64_t word) {
  v[3] ^= word;
  mix(v);
  v[0] ^= word;
}

/* Reads fewer than eight bytes into the low bits of a word, with at most three loads. */
static inline uint64_t read_tail(const unsigned char *bytes, size_t length) {
  uint64_t tail = length & 1 ? bytes[length - 1] : 0;
  if (length & 2) {
    uint16_t part;
    memcpy(&part, bytes + (length & 4), 2);
    tail = tail << 16 | part;
  }
  if (length & 4) {
    uint32_t part;
    memcpy(&part, bytes, 4);
    tail = tail << 32 | part;
  }
  return tail;
}

/* Words are read in native byte order, because the result never leaves the process. */
uint64_t aryavarth_lua_hash(const void *bytes, size_t length) {
  uint64_t v[4] = {key[0] ^ 0x736f6d6570736575, key[1] ^ 0x646f72616e646f6d,
                   key[0] ^ 0x6c7967656e657261, key[1] ^ 0x7465646279746573};
  const unsigned char *next = bytes;
  uint64_t last = (uint64_t)length << 56;
  for (; length >= 8; length -= 8, next += 8) {
    uint64_t word;
    memcpy(&word, next, 8);
    absorb(v, word);
  }
  absorb(v, last | read_tail(next, length));
  v[2] ^= 0xff;
  mix(v);
  mix(v);
  mix(v);
  return v[0] ^ v[1] ^ v[2] ^ v[3];
}
