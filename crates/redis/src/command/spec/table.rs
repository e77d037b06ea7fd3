//! The command table: every command that the Redis listener recognises.
//!
//! A row gives the name, the arity, the scope, the positions of the keys, the flags, a summary and,
//! after a slash, the intended differences from Redis 7.4. `docs/reference/redis-commands.md` is
//! generated from the table.

use super::{BLOCKING, CONTAINER, EVENTUAL, FAST, Group, KeyPositions, Scope, Spec, WRITE};

const NONE: KeyPositions = KeyPositions::None;
const ONE: KeyPositions = range(1, 1, 1);
const TWO: KeyPositions = range(1, 2, 1);
const ALL: KeyPositions = range(1, -1, 1);
const SORT: KeyPositions = KeyPositions::Sort;
const STORE_COUNTED: KeyPositions = KeyPositions::Counted {
    count_at: 2,
    has_destination: true,
};

const fn range(first: u8, last: i8, step: u8) -> KeyPositions {
    KeyPositions::Range { first, last, step }
}

const fn counted(count_at: u8) -> KeyPositions {
    KeyPositions::Counted {
        count_at,
        has_destination: false,
    }
}

macro_rules! commands {
    ($($group:ident {$(
        $id:ident $name:literal $arity:literal $scope:ident $keys:expr, [$($flag:ident)*]
        $summary:literal $(/ $differences:literal)?;
    )*})*) => {
        /// Identifies a supported command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Id {
            $($(#[doc = $summary] $id,)*)*
            /// Any command with [`Scope::Unsupported`].
            Unsupported,
        }

        pub(super) static SUPPORTED: &[Spec] = &[$($(Spec {
            id: Id::$id,
            name: $name,
            arity: $arity,
            group: Group::$group,
            scope: Scope::$scope,
            keys: $keys,
            summary: $summary,
            differences: concat!($($differences)?),
            flags: 0 $(| $flag)*,
        },)*)*];
    };
}

macro_rules! unsupported {
    ($($group:ident: $($name:literal)* => $reason:literal;)*) => {
        pub(super) static UNSUPPORTED: &[Spec] = &[$($(Spec {
            id: Id::Unsupported,
            name: $name,
            arity: -1,
            group: Group::$group,
            scope: Scope::Unsupported,
            keys: NONE,
            summary: "",
            differences: $reason,
            flags: 0,
        },)*)*];
    };
}

commands! {
    String {
        Append "append" 3 Keys ONE, [WRITE FAST] "Appends bytes to a string.";
        Decr "decr" 2 Keys ONE, [WRITE FAST] "Subtracts 1 from an integer.";
        DecrBy "decrby" 3 Keys ONE, [WRITE FAST] "Subtracts a number from an integer.";
        Get "get" 2 Keys ONE, [FAST EVENTUAL] "Returns a string.";
        GetDel "getdel" 2 Keys ONE, [WRITE FAST] "Returns a string and deletes it.";
        GetEx "getex" -2 Keys ONE, [WRITE FAST EVENTUAL] "Returns a string and changes its expiry.";
        GetRange "getrange" 4 Keys ONE, [EVENTUAL] "Returns a part of a string.";
        GetSet "getset" 3 Keys ONE, [WRITE FAST] "Replaces a string and returns the old one.";
        Incr "incr" 2 Keys ONE, [WRITE FAST] "Adds 1 to an integer.";
        IncrBy "incrby" 3 Keys ONE, [WRITE FAST] "Adds a number to an integer.";
        IncrByFloat "incrbyfloat" 3 Keys ONE, [WRITE FAST] "Adds a number to a decimal fraction."
            / "The sum is exact to 17 decimal places if the numbers are below 10^20, and is a 64-bit float otherwise. Redis uses the platform's `long double`, so the last digits can differ.";
        Lcs "lcs" -3 Keys TWO, [] "Finds the longest common subsequence of two strings."
            / "The product of the two lengths is limited to 16 million.";
        MGet "mget" -2 Keys ALL, [FAST EVENTUAL] "Returns several strings.";
        MSet "mset" -3 Keys range(1, -1, 2), [WRITE EVENTUAL] "Sets several strings.";
        MSetNx "msetnx" -3 Keys range(1, -1, 2), [WRITE] "Sets several strings if none of the keys exists.";
        PSetEx "psetex" 4 Keys ONE, [WRITE EVENTUAL] "Sets a string that expires after some milliseconds.";
        Set "set" -3 Keys ONE, [WRITE EVENTUAL] "Sets a string.";
        SetEx "setex" 4 Keys ONE, [WRITE EVENTUAL] "Sets a string that expires after some seconds.";
        SetNx "setnx" 3 Keys ONE, [WRITE FAST] "Sets a string if the key does not exist.";
        SetRange "setrange" 4 Keys ONE, [WRITE] "Overwrites a part of a string.";
        StrLen "strlen" 2 Keys ONE, [FAST EVENTUAL] "Returns the size of a string.";
        SubStr "substr" 4 Keys ONE, [EVENTUAL] "Is another name for `GETRANGE`.";
    }
    Bitmap {
        BitCount "bitcount" -2 Keys ONE, [] "Counts the bits of a string that are 1.";
        BitField "bitfield" -2 Keys ONE, [WRITE] "Reads and changes integers at bit offsets of a string.";
        BitFieldRo "bitfield_ro" -2 Keys ONE, [FAST] "Reads integers at bit offsets of a string.";
        BitOp "bitop" -4 Keys range(2, -1, 1), [WRITE] "Combines strings bit by bit and stores the result.";
        BitPos "bitpos" -3 Keys ONE, [] "Finds the first bit with a given value.";
        GetBit "getbit" 3 Keys ONE, [FAST] "Returns one bit of a string.";
        SetBit "setbit" 4 Keys ONE, [WRITE] "Changes one bit of a string.";
    }
    Hash {
        HDel "hdel" -3 Keys ONE, [WRITE FAST] "Deletes fields.";
        HExists "hexists" 3 Keys ONE, [FAST] "Tests whether a field exists.";
        HExpire "hexpire" -6 Keys ONE, [WRITE FAST] "Makes fields expire after some seconds." / "The commands with `FIELDS` follow Valkey 9. The expiry of a field has no event.";
        HExpireAt "hexpireat" -6 Keys ONE, [WRITE FAST] "Makes fields expire at a Unix time in seconds.";
        HExpireTime "hexpiretime" -5 Keys ONE, [FAST] "Returns the Unix times in seconds at which fields expire.";
        HGet "hget" 3 Keys ONE, [FAST] "Returns the value of a field.";
        HGetAll "hgetall" 2 Keys ONE, [] "Returns all fields with their values.";
        HGetDel "hgetdel" -5 Keys ONE, [WRITE FAST] "Returns fields and deletes them.";
        HGetEx "hgetex" -5 Keys ONE, [WRITE FAST] "Returns fields and changes their expiry.";
        HIncrBy "hincrby" 4 Keys ONE, [WRITE FAST] "Adds a number to the integer in a field.";
        HIncrByFloat "hincrbyfloat" 4 Keys ONE, [WRITE FAST] "Adds a number to the decimal fraction in a field."
            / "The precision is that of `INCRBYFLOAT`.";
        HKeys "hkeys" 2 Keys ONE, [] "Returns all fields.";
        HLen "hlen" 2 Keys ONE, [FAST] "Returns the number of fields.";
        HMGet "hmget" -3 Keys ONE, [FAST] "Returns the values of several fields.";
        HMSet "hmset" -4 Keys ONE, [WRITE FAST] "Sets fields and returns `OK`.";
        HPersist "hpersist" -5 Keys ONE, [WRITE FAST] "Removes the expiry of fields.";
        HPExpire "hpexpire" -6 Keys ONE, [WRITE FAST] "Makes fields expire after some milliseconds.";
        HPExpireAt "hpexpireat" -6 Keys ONE, [WRITE FAST] "Makes fields expire at a Unix time in milliseconds." / "A time above 2^53 is lowered to that.";
        HPExpireTime "hpexpiretime" -5 Keys ONE, [FAST] "Returns the Unix times in milliseconds at which fields expire.";
        HPTtl "hpttl" -5 Keys ONE, [FAST] "Returns the milliseconds until fields expire.";
        HRandField "hrandfield" -2 Keys ONE, [] "Returns random fields.";
        HScan "hscan" -3 Keys ONE, [] "Returns a page of fields with their values.";
        HSet "hset" -4 Keys ONE, [WRITE FAST] "Sets fields and returns the number of new ones.";
        HSetEx "hsetex" -6 Keys ONE, [WRITE FAST] "Sets fields and their expiry.";
        HSetNx "hsetnx" 4 Keys ONE, [WRITE FAST] "Sets a field if it does not exist.";
        HStrLen "hstrlen" 3 Keys ONE, [FAST] "Returns the size of a field's value.";
        HTtl "httl" -5 Keys ONE, [FAST] "Returns the seconds until fields expire.";
        HVals "hvals" 2 Keys ONE, [] "Returns the values of all fields.";
    }
    List {
        BLMove "blmove" 6 Keys TWO, [WRITE BLOCKING] "Waits until `LMOVE` finds an element.";
        BLMPop "blmpop" -5 Keys counted(2), [WRITE BLOCKING] "Waits until `LMPOP` finds an element.";
        BLPop "blpop" -3 Keys range(1, -2, 1), [WRITE BLOCKING] "Waits for the first element of one of several lists, and removes it.";
        BRPop "brpop" -3 Keys range(1, -2, 1), [WRITE BLOCKING] "Waits for the last element of one of several lists, and removes it.";
        BRPopLPush "brpoplpush" 4 Keys TWO, [WRITE BLOCKING] "Waits until `RPOPLPUSH` finds an element.";
        LIndex "lindex" 3 Keys ONE, [] "Returns the element at an index.";
        LInsert "linsert" 5 Keys ONE, [WRITE] "Inserts an element next to another one.";
        LLen "llen" 2 Keys ONE, [FAST] "Returns the number of elements.";
        LMove "lmove" 5 Keys TWO, [WRITE] "Moves an element from an end of one list to an end of another.";
        LMPop "lmpop" -4 Keys counted(1), [WRITE] "Removes elements from the first of several lists that has any.";
        LPop "lpop" -2 Keys ONE, [WRITE FAST] "Removes and returns the first elements.";
        LPos "lpos" -3 Keys ONE, [] "Returns the indexes at which an element occurs.";
        LPush "lpush" -3 Keys ONE, [WRITE FAST] "Adds elements at the start.";
        LPushX "lpushx" -3 Keys ONE, [WRITE FAST] "Adds elements at the start if the list exists.";
        LRange "lrange" 4 Keys ONE, [] "Returns the elements in a range of indexes.";
        LRem "lrem" 4 Keys ONE, [WRITE] "Removes occurrences of an element.";
        LSet "lset" 4 Keys ONE, [WRITE] "Replaces the element at an index.";
        LTrim "ltrim" 4 Keys ONE, [WRITE] "Removes the elements outside a range of indexes.";
        RPop "rpop" -2 Keys ONE, [WRITE FAST] "Removes and returns the last elements.";
        RPopLPush "rpoplpush" 3 Keys TWO, [WRITE] "Moves the last element of one list to the start of another.";
        RPush "rpush" -3 Keys ONE, [WRITE FAST] "Adds elements at the end.";
        RPushX "rpushx" -3 Keys ONE, [WRITE FAST] "Adds elements at the end if the list exists.";
    }
    Set {
        SAdd "sadd" -3 Keys ONE, [WRITE FAST] "Adds members.";
        SCard "scard" 2 Keys ONE, [FAST] "Returns the number of members.";
        SDiff "sdiff" -2 Keys ALL, [] "Returns the members of the first set that no other set has.";
        SDiffStore "sdiffstore" -3 Keys ALL, [WRITE] "Stores the result of `SDIFF`.";
        SInter "sinter" -2 Keys ALL, [] "Returns the members that all sets have.";
        SInterCard "sintercard" -3 Keys counted(1), [] "Counts the members that all sets have.";
        SInterStore "sinterstore" -3 Keys ALL, [WRITE] "Stores the result of `SINTER`.";
        SIsMember "sismember" 3 Keys ONE, [FAST] "Tests whether a member exists.";
        SMembers "smembers" 2 Keys ONE, [] "Returns all members.";
        SMIsMember "smismember" -3 Keys ONE, [FAST] "Tests for each of several members whether it exists.";
        SMove "smove" 4 Keys TWO, [WRITE FAST] "Moves a member to another set.";
        SPop "spop" -2 Keys ONE, [WRITE FAST] "Removes and returns random members.";
        SRandMember "srandmember" -2 Keys ONE, [] "Returns random members.";
        SRem "srem" -3 Keys ONE, [WRITE FAST] "Removes members.";
        SScan "sscan" -3 Keys ONE, [] "Returns a page of members.";
        SUnion "sunion" -2 Keys ALL, [] "Returns the members that any of the sets has.";
        SUnionStore "sunionstore" -3 Keys ALL, [WRITE] "Stores the result of `SUNION`.";
    }
    SortedSet {
        BZMPop "bzmpop" -5 Keys counted(2), [WRITE BLOCKING] "Waits until `ZMPOP` finds a member.";
        BZPopMax "bzpopmax" -3 Keys range(1, -2, 1), [WRITE BLOCKING FAST] "Waits for the last member of one of several sorted sets, and removes it.";
        BZPopMin "bzpopmin" -3 Keys range(1, -2, 1), [WRITE BLOCKING FAST] "Waits for the first member of one of several sorted sets, and removes it.";
        ZAdd "zadd" -4 Keys ONE, [WRITE FAST] "Adds members or changes their scores.";
        ZCard "zcard" 2 Keys ONE, [FAST] "Returns the number of members.";
        ZCount "zcount" 4 Keys ONE, [FAST] "Counts the members in a range of scores.";
        ZDiff "zdiff" -3 Keys counted(1), [] "Returns the members of the first set that no other set has.";
        ZDiffStore "zdiffstore" -4 Keys STORE_COUNTED, [WRITE] "Stores the result of `ZDIFF`.";
        ZIncrBy "zincrby" 4 Keys ONE, [WRITE FAST] "Adds a number to the score of a member.";
        ZInter "zinter" -3 Keys counted(1), [] "Returns the members that all sets have.";
        ZInterCard "zintercard" -3 Keys counted(1), [] "Counts the members that all sets have.";
        ZInterStore "zinterstore" -4 Keys STORE_COUNTED, [WRITE] "Stores the result of `ZINTER`.";
        ZLexCount "zlexcount" 4 Keys ONE, [FAST] "Counts the members in a range of names.";
        ZMPop "zmpop" -4 Keys counted(1), [WRITE] "Removes members from the first of several sorted sets that has any.";
        ZMScore "zmscore" -3 Keys ONE, [FAST] "Returns the scores of several members.";
        ZPopMax "zpopmax" -2 Keys ONE, [WRITE FAST] "Removes and returns the members with the highest scores.";
        ZPopMin "zpopmin" -2 Keys ONE, [WRITE FAST] "Removes and returns the members with the lowest scores.";
        ZRandMember "zrandmember" -2 Keys ONE, [] "Returns random members.";
        ZRange "zrange" -4 Keys ONE, [] "Returns the members in a range of ranks, scores or names.";
        ZRangeByLex "zrangebylex" -4 Keys ONE, [] "Returns the members in a range of names.";
        ZRangeByScore "zrangebyscore" -4 Keys ONE, [] "Returns the members in a range of scores.";
        ZRangeStore "zrangestore" -5 Keys TWO, [WRITE] "Stores the result of `ZRANGE`.";
        ZRank "zrank" -3 Keys ONE, [FAST] "Returns the position of a member, counted from the lowest score.";
        ZRem "zrem" -3 Keys ONE, [WRITE FAST] "Removes members.";
        ZRemRangeByLex "zremrangebylex" 4 Keys ONE, [WRITE] "Removes the members in a range of names.";
        ZRemRangeByRank "zremrangebyrank" 4 Keys ONE, [WRITE] "Removes the members in a range of ranks.";
        ZRemRangeByScore "zremrangebyscore" 4 Keys ONE, [WRITE] "Removes the members in a range of scores.";
        ZRevRange "zrevrange" -4 Keys ONE, [] "Returns the members in a range of ranks, in descending order.";
        ZRevRangeByLex "zrevrangebylex" -4 Keys ONE, [] "Returns the members in a range of names, in descending order.";
        ZRevRangeByScore "zrevrangebyscore" -4 Keys ONE, [] "Returns the members in a range of scores, in descending order.";
        ZRevRank "zrevrank" -3 Keys ONE, [FAST] "Returns the position of a member, counted from the highest score.";
        ZScan "zscan" -3 Keys ONE, [] "Returns a page of members with their scores."
            / "Accepts `NOSCORES`.";
        ZScore "zscore" 3 Keys ONE, [FAST] "Returns the score of a member.";
        ZUnion "zunion" -3 Keys counted(1), [] "Returns the members that any of the sets has.";
        ZUnionStore "zunionstore" -4 Keys STORE_COUNTED, [WRITE] "Stores the result of `ZUNION`.";
    }
    Generic {
        Copy "copy" -3 Keys TWO, [WRITE] "Copies a key."
            / "The option `DB` is not supported.";
        Del "del" -2 Keys ALL, [WRITE EVENTUAL] "Deletes keys."
            / "The cost does not depend on the size of a collection.";
        Dump "dump" 2 Keys ONE, [] "Returns a value in the RDB format."
            / "A hash with TTLs on its fields has the encoding of Valkey 9, which Redis does not read.";
        Exists "exists" -2 Keys ALL, [FAST EVENTUAL] "Counts how many of the keys exist.";
        Expire "expire" -3 Keys ONE, [WRITE FAST EVENTUAL] "Makes a key expire after some seconds.";
        ExpireAt "expireat" -3 Keys ONE, [WRITE FAST EVENTUAL] "Makes a key expire at a Unix time in seconds.";
        ExpireTime "expiretime" 2 Keys ONE, [FAST EVENTUAL] "Returns the Unix time in seconds at which a key expires.";
        Keys "keys" 2 Database NONE, [] "Returns all keys that match a pattern."
            / "Fails if it must examine more than about a million keys. A pattern that starts with fixed text examines only the keys with that prefix.";
        Object "object" -2 Keys NONE, [CONTAINER] "Inspects a key.";
        ObjectEncoding "object|encoding" 3 Keys range(2, 2, 1), [] "Returns the name of a key's encoding."
            / "The name is the one that Redis typically has for such a key. It does not describe how Ringwood stores the key.";
        ObjectFreq "object|freq" 3 Keys range(2, 2, 1), [] "Fails for an existing key, as in Redis without an LFU policy.";
        ObjectHelp "object|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        ObjectIdleTime "object|idletime" 3 Keys range(2, 2, 1), [] "Returns the seconds since a key was read or written."
            / "The result is a [lower bound](../clients/redis.md#monitoring-tools).";
        ObjectRefCount "object|refcount" 3 Keys range(2, 2, 1), [] "Returns 1 for an existing key.";
        Persist "persist" 2 Keys ONE, [WRITE FAST EVENTUAL] "Removes the expiry of a key.";
        PExpire "pexpire" -3 Keys ONE, [WRITE FAST EVENTUAL] "Makes a key expire after some milliseconds.";
        PExpireAt "pexpireat" -3 Keys ONE, [WRITE FAST EVENTUAL] "Makes a key expire at a Unix time in milliseconds.";
        PExpireTime "pexpiretime" 2 Keys ONE, [FAST EVENTUAL] "Returns the Unix time in milliseconds at which a key expires.";
        PTtl "pttl" 2 Keys ONE, [FAST EVENTUAL] "Returns the milliseconds until a key expires.";
        RandomKey "randomkey" 1 Database NONE, [] "Returns a random key."
            / "The keys are not equally likely.";
        Rename "rename" 3 Keys TWO, [WRITE] "Renames a key.";
        RenameNx "renamenx" 3 Keys TWO, [WRITE FAST] "Renames a key if the new name is free.";
        Restore "restore" -4 Keys ONE, [WRITE] "Creates a key from the result of `DUMP`."
            / "`IDLETIME` and `FREQ` have no effect.";
        Scan "scan" -2 Connection NONE, [EVENTUAL] "Returns a page of keys."
            / "A cursor can expire, and needs the node that returned it to be running.";
        Sort "sort" -2 Keys SORT, [WRITE] "Returns or stores the elements of a list, set or sorted set in order."
            / "With several shards, patterns can name about 10,000 keys. `ALPHA` compares bytes.";
        SortRo "sort_ro" -2 Keys ONE, [] "Is `SORT` without the option `STORE`.";
        Touch "touch" -2 Keys ALL, [FAST EVENTUAL] "Counts how many of the keys exist, and resets their idle time.";
        Ttl "ttl" 2 Keys ONE, [FAST EVENTUAL] "Returns the seconds until a key expires.";
        Type "type" 2 Keys ONE, [FAST EVENTUAL] "Returns the type of a key.";
        Unlink "unlink" -2 Keys ALL, [WRITE FAST EVENTUAL] "Is another name for `DEL`.";
        Wait "wait" 3 Connection NONE, [EVENTUAL] "Counts the further replicas that have every acknowledged write."
            / "Never waits. Returns a majority minus one, or 0 in an eventual namespace or a script.";
        WaitAof "waitaof" 4 Connection NONE, [EVENTUAL] "Counts the first and the further copies that have synced every acknowledged write."
            / "Never waits. Returns 1 and the result of `WAIT`, or two zeros in a script or with buffered durability.";
    }
    Stream {
        XAck "xack" -4 Keys ONE, [WRITE FAST] "Acknowledges pending entries.";
        XAdd "xadd" -5 Keys ONE, [WRITE FAST] "Appends an entry."
            / "An entry is limited to `limits.value_len`. Trims like `XTRIM`.";
        XAutoClaim "xautoclaim" -6 Keys ONE, [WRITE FAST] "Finds and claims idle pending entries.";
        XClaim "xclaim" -6 Keys ONE, [WRITE FAST] "Changes the owner of pending entries.";
        XDel "xdel" -3 Keys ONE, [WRITE FAST] "Deletes entries.";
        XGroup "xgroup" -2 Keys NONE, [CONTAINER] "Manages consumer groups."
            / "Names have up to 1,024 bytes. A change of a group or its pending entries counts for `WATCH`.";
        XGroupCreate "xgroup|create" -5 Keys range(2, 2, 1), [WRITE] "Creates a group.";
        XGroupCreateConsumer "xgroup|createconsumer" 5 Keys range(2, 2, 1), [WRITE] "Creates a consumer.";
        XGroupDelConsumer "xgroup|delconsumer" 5 Keys range(2, 2, 1), [WRITE] "Deletes a consumer.";
        XGroupDestroy "xgroup|destroy" 4 Keys range(2, 2, 1), [WRITE] "Deletes a group.";
        XGroupHelp "xgroup|help" 2 Keys NONE, [] "Lists the subcommands.";
        XGroupSetId "xgroup|setid" -5 Keys range(2, 2, 1), [WRITE] "Sets the position of a group.";
        XInfo "xinfo" -2 Keys NONE, [CONTAINER] "Describes streams.";
        XInfoConsumers "xinfo|consumers" 4 Keys range(2, 2, 1), [] "Lists the consumers of a group."
            / "`idle` can be a second too high.";
        XInfoGroups "xinfo|groups" 3 Keys range(2, 2, 1), [] "Lists the groups."
            / "`entries-read` and `lag` follow Valkey 9.";
        XInfoHelp "xinfo|help" 2 Keys NONE, [] "Lists the subcommands.";
        XInfoStream "xinfo|stream" -3 Keys range(2, 2, 1), [] "Describes a stream."
            / "The sizes of the radix tree are estimates.";
        XLen "xlen" 2 Keys ONE, [FAST] "Counts the entries.";
        XPending "xpending" -3 Keys ONE, [] "Lists pending entries.";
        XRange "xrange" -4 Keys ONE, [] "Returns a range of entries.";
        XRead "xread" -4 Keys KeyPositions::Streams, [BLOCKING] "Returns or waits for later entries."
            / "A wait fails if its key gets another type.";
        XReadGroup "xreadgroup" -7 Keys KeyPositions::Streams, [WRITE BLOCKING] "Delivers entries to a consumer."
            / "With `NOTOUCH`, an empty read neither creates nor updates the consumer.";
        XRevRange "xrevrange" -4 Keys ONE, [] "Returns a range in reverse.";
        XSetId "xsetid" -3 Keys ONE, [WRITE FAST] "Sets the last id.";
        XTrim "xtrim" -4 Keys ONE, [WRITE] "Removes the oldest entries."
            / "`~` removes multiples of 100 entries, or of a lower `LIMIT`.";
    }
    Geo {
        GeoAdd "geoadd" -5 Keys ONE, [WRITE] "Adds or moves members.";
        GeoDist "geodist" -4 Keys ONE, [] "Returns the distance between two members.";
        GeoHash "geohash" -2 Keys ONE, [] "Returns the geohashes of members.";
        GeoPos "geopos" -2 Keys ONE, [] "Returns the coordinates of members."
            / "Coordinates are formatted like scores.";
        GeoRadius "georadius" -6 Keys SORT, [WRITE] "Returns or stores the members near a position.";
        GeoRadiusRo "georadius_ro" -6 Keys ONE, [] "Returns the members near a position.";
        GeoRadiusByMember "georadiusbymember" -5 Keys SORT, [WRITE] "Returns or stores the members near a member.";
        GeoRadiusByMemberRo "georadiusbymember_ro" -5 Keys ONE, [] "Returns the members near a member.";
        GeoSearch "geosearch" -7 Keys ONE, [] "Returns the members in a circle or a box.";
        GeoSearchStore "geosearchstore" -8 Keys TWO, [WRITE] "Stores the result of `GEOSEARCH`.";
    }
    HyperLogLog {
        PfAdd "pfadd" -2 Keys ONE, [WRITE FAST] "Adds elements to a sketch.";
        PfCount "pfcount" -2 Keys ALL, [] "Estimates the number of distinct elements."
            / "Never changes the string.";
        PfMerge "pfmerge" -2 Keys ALL, [WRITE] "Merges sketches into the first.";
    }
    Scripting {
        Eval "eval" -3 Keys counted(2), [WRITE] "Runs a Lua script.";
        EvalRo "eval_ro" -3 Keys counted(2), [] "Is `EVAL` without writes.";
        EvalSha "evalsha" -3 Keys counted(2), [WRITE] "Runs a loaded script.";
        EvalShaRo "evalsha_ro" -3 Keys counted(2), [] "Is `EVALSHA` without writes.";
        FCall "fcall" -3 Keys counted(2), [WRITE] "Calls a function.";
        FCallRo "fcall_ro" -3 Keys counted(2), [] "Is `FCALL` without writes.";
        Function "function" -2 Connection NONE, [CONTAINER] "Manages libraries of functions."
            / "Not allowed in a transaction.";
        FunctionDelete "function|delete" 3 Connection NONE, [WRITE] "Deletes a library.";
        FunctionDump "function|dump" 2 Connection NONE, [] "Serializes all libraries.";
        FunctionFlush "function|flush" -2 Connection NONE, [WRITE] "Deletes all libraries.";
        FunctionHelp "function|help" 2 Connection NONE, [] "Lists the subcommands.";
        FunctionKill "function|kill" 2 Connection NONE, [] "Returns `NOTBUSY`.";
        FunctionList "function|list" -2 Connection NONE, [] "Describes the libraries.";
        FunctionLoad "function|load" -3 Connection NONE, [WRITE] "Stores a library."
            / "All libraries together must fit into `limits.value_len`.";
        FunctionRestore "function|restore" -3 Connection NONE, [WRITE] "Stores serialized libraries.";
        FunctionStats "function|stats" 2 Connection NONE, [] "Counts libraries and functions."
            / "Shows no running function.";
        Script "script" -2 Connection NONE, [CONTAINER] "Manages loaded scripts."
            / "There is no `DEBUG`. A transaction allows only `LOAD` and `EXISTS`, which run first, even if it fails.";
        ScriptExists "script|exists" -3 Connection NONE, [] "Tests whether scripts are loaded.";
        ScriptFlush "script|flush" -2 Connection NONE, [WRITE] "Deletes all scripts."
            / "Other nodes may keep cached copies.";
        ScriptHelp "script|help" 2 Connection NONE, [] "Lists the subcommands.";
        ScriptKill "script|kill" 2 Connection NONE, [] "Returns `NOTBUSY`.";
        ScriptLoad "script|load" 3 Connection NONE, [] "Stores a script."
            / "Up to 64 MiB in total. A reader's script is only cached on its node.";
    }
    PubSub {
        PSubscribe "psubscribe" -2 Connection NONE, [EVENTUAL] "Subscribes to patterns.";
        Publish "publish" 3 Connection NONE, [WRITE FAST EVENTUAL] "Sends a message.";
        PubSub "pubsub" -2 Connection NONE, [EVENTUAL] "Lists and counts the cluster's subscriptions.";
        PUnsubscribe "punsubscribe" -1 Connection NONE, [EVENTUAL] "Unsubscribes from patterns.";
        SPublish "spublish" 3 Connection NONE, [WRITE FAST EVENTUAL] "Sends a message to a shard channel.";
        SSubscribe "ssubscribe" -2 Connection NONE, [EVENTUAL] "Subscribes to shard channels.";
        Subscribe "subscribe" -2 Connection NONE, [EVENTUAL] "Subscribes to channels."
            / "A transaction cannot change subscriptions.";
        SUnsubscribe "sunsubscribe" -1 Connection NONE, [EVENTUAL] "Unsubscribes from shard channels.";
        Unsubscribe "unsubscribe" -1 Connection NONE, [EVENTUAL] "Unsubscribes from channels.";
    }
    Transactions {
        Discard "discard" 1 Connection NONE, [FAST] "Drops the commands that are queued since `MULTI`.";
        Exec "exec" 1 Connection NONE, [] "Runs the queued commands as one transaction.";
        Multi "multi" 1 Connection NONE, [FAST] "Starts to queue commands for a transaction."
            / "A transaction uses one database, and cannot contain `AUTH`, `HELLO`, `FLUSHALL` or `SCAN`. In a sharded namespace, it cannot contain both `DBSIZE`, `KEYS` or `RANDOMKEY` and a command that combines the keys of several shards.";
        Unwatch "unwatch" 1 Connection NONE, [FAST] "Stops watching all keys.";
        Watch "watch" -2 Connection ALL, [FAST] "Makes the next `EXEC` fail if one of the keys changes."
            / "`EXEC` can also fail without a change if a watched key is missing and the shard has changed its leader or deleted many keys.";
    }
    Connection {
        Asking "asking" 1 Connection NONE, [FAST EVENTUAL] "Has no effect, because every node serves every slot."
            / "Succeeds without cluster mode.";
        Auth "auth" -2 Connection NONE, [FAST EVENTUAL] "Authenticates the connection with a token.";
        Client "client" -2 Connection NONE, [EVENTUAL] "Reads and sets the properties of the connection."
            / "There is no `PAUSE`. `NO-EVICT` and `NO-TOUCH` have no effect.";
        Echo "echo" 2 Connection NONE, [FAST EVENTUAL] "Returns its argument.";
        Hello "hello" -1 Connection NONE, [FAST EVENTUAL] "Chooses the protocol version and describes the server.";
        Ping "ping" -1 Connection NONE, [FAST EVENTUAL] "Returns `PONG` or its argument.";
        Quit "quit" -1 Connection NONE, [FAST EVENTUAL] "Closes the connection.";
        ReadOnly "readonly" 1 Connection NONE, [FAST EVENTUAL] "Has no effect, because every node serves reads."
            / "Succeeds without cluster mode.";
        ReadWrite "readwrite" 1 Connection NONE, [FAST EVENTUAL] "Has no effect, because every node serves writes."
            / "Succeeds without cluster mode.";
        Reset "reset" 1 Connection NONE, [FAST EVENTUAL] "Returns the connection to its initial state.";
        RingwoodTerm "ringwood.term" 2 Connection NONE, [FAST EVENTUAL] "Makes the connection the feeder of a standby."
            / "Only Ringwood has this command. Its argument is `UID.TERM`.";
        Select "select" 2 Connection NONE, [FAST EVENTUAL] "Chooses the database."
            / "Also accepts the name of a namespace.";
    }
    Server {
        Acl "acl" -2 Connection NONE, [CONTAINER EVENTUAL] "Describes the only user."
            / "Tokens take the place of users and rules.";
        AclHelp "acl|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        AclUsers "acl|users" 2 Connection NONE, [EVENTUAL] "Lists the user `default`.";
        AclWhoAmI "acl|whoami" 2 Connection NONE, [EVENTUAL] "Returns `default`.";
        Command "command" -1 Connection NONE, [EVENTUAL] "Describes the commands."
            / "There are no access categories, key specifications or `GETKEYSANDFLAGS`.";
        Config "config" -2 Connection NONE, [EVENTUAL] "Returns the settings that tools ask for."
            / "`SET` changes only `notify-keyspace-events`, and accepts the present value of another setting. There is no `REWRITE` or `RESETSTAT`.";
        DbSize "dbsize" 1 Database NONE, [FAST] "Returns the number of keys.";
        FlushAll "flushall" -1 Connection NONE, [WRITE] "Deletes the keys of all databases."
            / "Clears the numbered databases, and none if one of them is protected.";
        FlushDb "flushdb" -1 Database NONE, [WRITE] "Deletes all keys of the database."
            / "A protected namespace refuses it. In a namespace that keeps versions, `ringwood revert` can undo it. `SYNC` and `ASYNC` have the same effect.";
        Info "info" -1 Connection NONE, [EVENTUAL] "Returns facts about the server.";
        LastSave "lastsave" 1 Connection NONE, [FAST EVENTUAL] "Returns the start time of the node, as in a Redis that writes no RDB file.";
        Latency "latency" -2 Connection NONE, [CONTAINER EVENTUAL] "Shows the slow log as the event `command`."
            / "Not allowed in a transaction.";
        LatencyDoctor "latency|doctor" 2 Connection NONE, [EVENTUAL] "Summarizes the samples.";
        LatencyHelp "latency|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        LatencyHistogram "latency|histogram" -2 Connection NONE, [EVENTUAL] "Returns nothing, as with `latency-tracking no`.";
        LatencyHistory "latency|history" 3 Connection NONE, [EVENTUAL] "Returns the samples.";
        LatencyLatest "latency|latest" 2 Connection NONE, [EVENTUAL] "Returns the newest sample.";
        LatencyReset "latency|reset" -2 Connection NONE, [EVENTUAL] "Removes the samples.";
        Lolwut "lolwut" -1 Connection NONE, [FAST EVENTUAL] "Returns the version.";
        Memory "memory" -2 Keys NONE, [CONTAINER] "Reports sizes.";
        MemoryDoctor "memory|doctor" 2 Connection NONE, [EVENTUAL] "Summarizes the resident memory.";
        MemoryHelp "memory|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        MemoryMallocStats "memory|malloc-stats" 2 Connection NONE, [EVENTUAL] "Has no figures, as in Redis without jemalloc.";
        MemoryPurge "memory|purge" 2 Connection NONE, [EVENTUAL] "Has no effect, as in Redis without jemalloc.";
        MemoryStats "memory|stats" 2 Connection NONE, [EVENTUAL] "Returns the resident memory and its peak.";
        MemoryUsage "memory|usage" -3 Keys range(2, 2, 1), [] "Returns the size of a key in bytes."
            / "Estimates the stored size before compression. `SAMPLES` has no effect.";
        Monitor "monitor" 1 Connection NONE, [EVENTUAL] "Shows the commands that this node receives." / "Needs an administrator. Shortens long commands, and omits those inside scripts.";
        ReplConf "replconf" -1 Connection NONE, [EVENTUAL] "Accepts the options of `redis-cli --rdb`.";
        ReplicaOf "replicaof" 3 Connection NONE, [EVENTUAL] "Confirms that the node is a primary." / "Accepts only `NO ONE`.";
        Role "role" 1 Connection NONE, [FAST EVENTUAL] "Describes the node as a primary, or as a sentinel on that port.";
        Sentinel "sentinel" -2 Connection NONE, [CONTAINER EVENTUAL] "Finds a live node."
            / "Not allowed in a transaction.";
        SentinelAddress "sentinel|get-master-addr-by-name" 3 Connection NONE, [EVENTUAL] "Returns the address of the primary.";
        SentinelCheckQuorum "sentinel|ckquorum" 3 Connection NONE, [EVENTUAL] "Counts the live sentinels. Fails on a node without a quorum.";
        SentinelHelp "sentinel|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        SentinelMaster "sentinel|master" 3 Connection NONE, [EVENTUAL] "Describes the primary.";
        SentinelMasters "sentinel|masters" 2 Connection NONE, [EVENTUAL] "Describes the primary under each of `resp.sentinel_names`.";
        SentinelMyId "sentinel|myid" 2 Connection NONE, [EVENTUAL] "Returns the id of this node.";
        SentinelReplicas "sentinel|replicas" 3 Connection NONE, [EVENTUAL] "Lists the main ports of the live nodes other than the primary."
            / "Their `ROLE` is `master`, and they accept writes.";
        SentinelSentinels "sentinel|sentinels" 3 Connection NONE, [EVENTUAL] "Lists the other live nodes.";
        SentinelSlaves "sentinel|slaves" 3 Connection NONE, [EVENTUAL] "Is the older name of `SENTINEL REPLICAS`."
            / "Adds the flag `disconnected`, so that Predis reads from the primary.";
        SlaveOf "slaveof" 3 Connection NONE, [EVENTUAL] "Is another name for `REPLICAOF`.";
        SlowLog "slowlog" -2 Connection NONE, [CONTAINER EVENTUAL] "Reads the node's slow commands."
            / "Not allowed in a transaction.";
        SlowLogGet "slowlog|get" -2 Connection NONE, [EVENTUAL] "Returns the newest entries."
            / "At most 1,000. Shows the cause instead of the arguments, and no client address.";
        SlowLogHelp "slowlog|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        SlowLogLen "slowlog|len" 2 Connection NONE, [EVENTUAL] "Counts the entries.";
        SlowLogReset "slowlog|reset" 2 Connection NONE, [EVENTUAL] "Removes the entries.";
        Sync "sync" 1 Connection NONE, [] "Sends the numbered databases as an RDB file." / "Needs `REPLCONF rdb-only 1`, because no commands follow the file. Encodes values like `DUMP`.";
        Time "time" 1 Connection NONE, [FAST EVENTUAL] "Returns the time of the node.";
    }
    Cluster {
        Cluster "cluster" -2 Connection NONE, [CONTAINER EVENTUAL] "Describes the live nodes." / "Needs `resp.cluster_listen` or `resp.cluster_mode`. Not allowed in a transaction.";
        ClusterHelp "cluster|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        ClusterInfo "cluster|info" 2 Connection NONE, [EVENTUAL] "Summarizes the nodes and slots.";
        ClusterKeySlot "cluster|keyslot" 3 Connection NONE, [EVENTUAL] "Returns the slot of a key." / "Slots are unrelated to shards, so no command lists or counts the keys of a slot.";
        ClusterLinks "cluster|links" 2 Connection NONE, [EVENTUAL] "Returns nothing, because there is no cluster bus.";
        ClusterMyId "cluster|myid" 2 Connection NONE, [EVENTUAL] "Returns the id of this node.";
        ClusterMyShardId "cluster|myshardid" 2 Connection NONE, [EVENTUAL] "Returns the id of the primary of this node's slots.";
        ClusterNodes "cluster|nodes" 2 Connection NONE, [EVENTUAL] "Lists the nodes with their slots.";
        ClusterReplicas "cluster|replicas" 3 Connection NONE, [EVENTUAL] "Lists the nodes that appear as replicas of a primary.";
        ClusterShards "cluster|shards" 2 Connection NONE, [EVENTUAL] "Lists the ranges of slots with their nodes.";
        ClusterSlaves "cluster|slaves" 3 Connection NONE, [EVENTUAL] "Is another name for `CLUSTER REPLICAS`.";
        ClusterSlots "cluster|slots" 2 Connection NONE, [EVENTUAL] "Is the older form of `CLUSTER SHARDS`.";
    }
    Module {
        Module "module" -2 Connection NONE, [CONTAINER EVENTUAL] "Describes the modules." / "No module can be loaded.";
        ModuleHelp "module|help" 2 Connection NONE, [EVENTUAL] "Lists the subcommands.";
        ModuleList "module|list" 2 Connection NONE, [EVENTUAL] "Returns nothing.";
    }
}

unsupported! {
    Generic: "migrate" "move" "restore-asking" => "No command spans databases or servers. Use `DUMP` and `RESTORE`.";
    Server: "swapdb" => "A database is a namespace, to which tokens and policies are bound.";
    Server: "bgsave" "save" => "A node writes no RDB file. Use `redis-cli --rdb` or `ringwood backup`.";
    Server: "bgrewriteaof" => "The storage engine compacts its files by itself.";
    Server: "failover" "psync" => "The nodes replicate and fail over by themselves.";
    Server: "shutdown" => "Send SIGTERM to the node.";
    Server: "debug" "pfdebug" "pfselftest" => "The command concerns the internals of Redis.";
}
