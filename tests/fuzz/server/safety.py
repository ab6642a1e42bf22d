"""Decides which commands may be sent. Each command passes `Safety.allows`, also in a replay.

Only administrative commands name an address or a file, stop the server, or lift its limits. So one of them is sent only if this
file names it. Scripts cannot call them.
"""

ADMINISTRATIVE = set(
    """acl|cluster-deluser acl|cluster-setuser acl|cluster-unsetuser acl|deluser acl|dryrun acl|getuser acl|list acl|log acl|setuser
    acl|users bgrewriteaof changes client|kill client|list client|no-evict client|unblock client|unpause config|get config|resetstat
    dumpdata lastsave latency|doctor latency|graph latency|histogram latency|history latency|latest latency|reset module|list monitor
    pfdebug pfselftest psync replconf role save slowlog|get slowlog|len slowlog|reset sync""".split()
)
# Redis does not mark all of these as administrative.
NEVER = {"migrate", "replicaof", "slaveof", "failover", "shutdown", "replacedata"}
# Argument names that refer to resources outside the server. A command with one is excluded even if it is not flagged as
# administrative.
OUTSIDE = {"host", "port", "address", "url", "directory", "file", "filename"}
# These commands are sent only with one of these words after their name.
FIRST_WORDS = {
    "debug": "object protocol error set-active-expire reload help",
    "ft.config": "get",
    "config|set": "notify-keyspace-events maxmemory-policy search-default-dialect slowlog-log-slower-than slowlog-max-len "
    "latency-monitor-threshold latency-tracking-info-percentiles tracking-table-max-keys acllog-max-len hash-max-listpack-entries "
    "hash-max-listpack-value list-max-listpack-size set-max-intset-entries zset-max-listpack-entries rdb-format",
}


def leads_outside(arguments):
    return any(argument["name"] in OUTSIDE or leads_outside(argument["arguments"]) for argument in arguments)


class Safety:
    def __init__(self, grammar):
        self.grammar = grammar
        self.names = {name for name, command in grammar.commands.items() if self.admits(name, command)}

    @staticmethod
    def admits(name, command):
        if name in ADMINISTRATIVE or name in FIRST_WORDS:
            return True
        return name not in NEVER and "admin" not in command.flags and not leads_outside(command.arguments)

    def allows(self, words):
        name = self.grammar.name_of(words)
        if name not in self.names:
            return False
        rest = words[name.count("|") + 1 :]
        if name in FIRST_WORDS:
            return 0 < len(rest) <= 2 and rest[0].lower() in FIRST_WORDS[name].encode().split()
        # The fuzzer is the default user, and must keep its rights.
        return not name.startswith("acl|") or b"default" not in rest
