/*
 * The hash functions that `build.rs` inserts into Lua.
 *
 * Lua's own hashes are predictable, so a client could put any number of strings or numbers into one
 * chain. However, they also determine the order of `pairs` and `cjson.encode`, and scripts compare
 * such output with stored text. A small table, whose size bounds its chains, therefore keeps Lua's
 * hash, which is called `plain` below. Larger tables and the string table use the keyed hash.
 */

#include <stddef.h>
#include <stdint.h>

/* A table is small if its hash part has at most 2^SMALL_BITS nodes. */
#define SMALL_BITS 8
#define KEYED_BITS (32 - SMALL_BITS)
#define is_small(table) ((table)->lsizenode <= SMALL_BITS)

uint64_t aryavarth_lua_hash(const void *bytes, size_t length);

static inline uint32_t keyed_part(uint32_t hash) {
  return hash & ((1u << KEYED_BITS) - 1);
}

static inline uint32_t string_hash(const char *text, size_t length) {
  return keyed_part((uint32_t)aryavarth_lua_hash(text, length));
}

/* Packs the bits of the plain hash that small tables need above those of the keyed hash. */
static inline uint32_t with_plain_hash(uint32_t keyed, const char *text, size_t length) {
  uint32_t plain = (uint32_t)length;
  size_t stride = length / 32 + 1;
  for (size_t end = length; end >= stride; end -= stride) {
    plain ^= (plain << 5) + (plain >> 2) + (unsigned char)text[end - 1];
  }
  return plain << KEYED_BITS | keyed;
}

static inline uint32_t pointer_hash(const void *pointer) {
  return (uint32_t)aryavarth_lua_hash(&pointer, sizeof pointer);
}

#define string_position(table, hash) (is_small(table) ? (hash) >> KEYED_BITS : (hash))
#define pointer_position(table, pointer, plain) (is_small(table) ? (plain) : pointer_hash(pointer))
#define number_position(table, number, plain) \
  (is_small(table) ? (plain) : (uint32_t)aryavarth_lua_hash(&(number), sizeof(number)))
