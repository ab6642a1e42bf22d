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

/* Packs the bits of the plain hash that small tables need above those of the keyed hash. */
static inline uint32_t string_hash(const char *text, size_t length, uint32_t plain) {
  return plain << KEYED_BITS | (uint32_t)aryavarth_lua_hash(text, length) >> SMALL_BITS;
}

static inline uint32_t pointer_hash(const void *pointer) {
  return (uint32_t)aryavarth_lua_hash(&pointer, sizeof pointer);
}

#define string_position(table, hash) (is_small(table) ? (hash) >> KEYED_BITS : (hash))
#define pointer_position(table, pointer, plain) (is_small(table) ? (plain) : pointer_hash(pointer))
#define number_position(table, number, plain) \
  (is_small(table) ? (plain) : (uint32_t)aryavarth_lua_hash(&(number), sizeof(number)))
