package resp

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// setting is a Redis parameter that tunes memory or speed without changing any guarantee. Applications set such parameters
// and exit if that fails. So CONFIG SET validates the value as Redis does, and keeps it until the node restarts. Only
// the settings of the slow log and of ACL LOG have an effect.
type setting struct {
	// names holds the current name, followed by any older aliases.
	names        []string
	defaultValue string
	check        func(value string) (normalized, fault string)
}

func allSettings() []setting {
	const (
		maxInt64 = math.MaxInt64
		maxInt32 = math.MaxInt32
	)
	aliases := func(names ...string) []string { return names }
	return []setting{
		{aliases(aclLogMaxSetting), "128", number(0, maxInt64)},
		{aliases("active-defrag-cycle-max"), "25", number(1, 99)},
		{aliases("active-defrag-cycle-min"), "1", number(1, 99)},
		{aliases("active-defrag-ignore-bytes"), "104857600", bytesAtLeast(1)},
		{aliases("active-defrag-max-scan-fields"), "1000", number(1, maxInt64)},
		{aliases("active-defrag-threshold-lower"), "10", number(0, 1000)},
		{aliases("active-defrag-threshold-upper"), "100", number(0, 1000)},
		{aliases("active-expire-effort"), "1", number(1, 10)},
		{aliases("activedefrag"), "no", yesOrNo},
		{aliases("activerehashing"), "yes", yesOrNo},
		{aliases("aof-load-truncated"), "yes", yesOrNo},
		{aliases("aof-rewrite-incremental-fsync"), "yes", yesOrNo},
		{aliases("aof-timestamp-enabled"), "no", yesOrNo},
		{aliases("aof-use-rdb-preamble"), "yes", yesOrNo},
		{aliases("auto-aof-rewrite-min-size"), "67108864", bytesAtLeast(0)},
		{aliases("auto-aof-rewrite-percentage"), "100", number(0, maxInt32)},
		{aliases("busy-reply-threshold", "lua-time-limit"), "5000", number(0, maxInt64)},
		{aliases("cluster-allow-replica-migration"), "yes", yesOrNo},
		{aliases("cluster-migration-barrier"), "1", number(0, maxInt32)},
		{aliases("cluster-node-timeout"), "15000", number(0, maxInt64)},
		{aliases("cluster-replica-validity-factor", "cluster-slave-validity-factor"), "10", number(0, maxInt32)},
		{aliases("crash-log-enabled"), "yes", yesOrNo},
		{aliases("crash-memcheck-enabled"), "yes", yesOrNo},
		{aliases("dynamic-hz"), "yes", yesOrNo},
		{aliases("hash-max-listpack-entries", "hash-max-ziplist-entries"), "512", number(0, maxInt64)},
		{aliases("hash-max-listpack-value", "hash-max-ziplist-value"), "64", bytesAtLeast(0)},
		{aliases("hll-sparse-max-bytes"), "3000", bytesAtLeast(0)},
		{aliases(hzSetting), "10", clamped(1, 500, number(0, maxInt32))},
		{aliases("jemalloc-bg-thread"), "yes", yesOrNo},
		{aliases("latency-monitor-threshold"), "0", number(0, maxInt64)},
		{aliases("latency-tracking"), "no", yesOrNo},
		{aliases("lazyfree-lazy-eviction"), "no", yesOrNo},
		{aliases("lazyfree-lazy-expire"), "no", yesOrNo},
		{aliases("lazyfree-lazy-server-del"), "no", yesOrNo},
		{aliases("lazyfree-lazy-user-del"), "no", yesOrNo},
		{aliases("lazyfree-lazy-user-flush"), "no", yesOrNo},
		{aliases("lfu-decay-time"), "1", number(0, maxInt32)},
		{aliases("lfu-log-factor"), "10", number(0, maxInt32)},
		{aliases("list-compress-depth"), "0", number(0, maxInt32)},
		{aliases("list-max-listpack-size", "list-max-ziplist-size"), "-2", number(math.MinInt32, maxInt32)},
		{aliases("loglevel"), "notice", oneOf("debug", "verbose", "notice", "warning")},
		{aliases("maxmemory-eviction-tenacity"), "10", number(0, 100)},
		{aliases("maxmemory-samples"), "5", number(1, maxInt32)},
		{aliases("min-replicas-max-lag", "min-slaves-max-lag"), "10", number(0, maxInt32)},
		{aliases("no-appendfsync-on-rewrite"), "no", yesOrNo},
		{aliases("rdb-del-sync-files"), "no", yesOrNo},
		{aliases("rdb-save-incremental-fsync"), "yes", yesOrNo},
		{aliases("rdbcompression"), "yes", yesOrNo},
		{aliases(backlogSetting), "1048576", clamped(16<<10, maxInt64, bytesAtLeast(1))},
		{aliases("repl-backlog-ttl"), "3600", number(0, maxInt64)},
		{aliases("repl-disable-tcp-nodelay"), "no", yesOrNo},
		{aliases("repl-diskless-load"), "disabled", oneOf("disabled", "on-empty-db", "swapdb")},
		{aliases("repl-diskless-sync"), "yes", yesOrNo},
		{aliases("repl-diskless-sync-delay"), "5", number(0, maxInt32)},
		{aliases("repl-diskless-sync-max-replicas"), "0", number(0, maxInt32)},
		{aliases("repl-ping-replica-period", "repl-ping-slave-period"), "10", number(1, maxInt32)},
		{aliases("repl-timeout"), "60", number(1, maxInt32)},
		{aliases("replica-announced"), "yes", yesOrNo},
		{aliases("replica-ignore-maxmemory", "slave-ignore-maxmemory"), "yes", yesOrNo},
		{aliases("replica-lazy-flush", "slave-lazy-flush"), "no", yesOrNo},
		{aliases("replica-priority", "slave-priority"), "100", number(0, maxInt32)},
		{aliases("replica-read-only", "slave-read-only"), "yes", yesOrNo},
		{aliases("replica-serve-stale-data", "slave-serve-stale-data"), "yes", yesOrNo},
		{aliases("sanitize-dump-payload"), "yes", oneOf("no", "yes", "clients")},
		{aliases("set-max-intset-entries"), "512", number(0, maxInt64)},
		{aliases("shutdown-timeout"), "10", number(0, maxInt32)},
		{aliases(slowLogThresholdSetting), strconv.Itoa(int(requeststats.SlowTime / time.Microsecond)), number(-1, maxInt64)},
		{aliases(slowLogMaxSetting), strconv.Itoa(requeststats.LatestMax), number(0, maxInt64)},
		{aliases("stop-writes-on-bgsave-error"), "yes", yesOrNo},
		{aliases("stream-node-max-bytes"), "4096", bytesAtLeast(0)},
		{aliases("stream-node-max-entries"), "100", number(0, maxInt64)},
		{aliases("tracking-table-max-keys"), "1000000", number(0, maxInt64)},
		{aliases("zset-max-listpack-entries", "zset-max-ziplist-entries"), "128", number(0, maxInt64)},
		{aliases("zset-max-listpack-value", "zset-max-ziplist-value"), "64", bytesAtLeast(0)},
	}
}

// The settings of the slow log.
const (
	// slowLogThresholdSetting is the threshold in microseconds. The value -1 disables the log.
	slowLogThresholdSetting = "slowlog-log-slower-than"
	slowLogMaxSetting       = "slowlog-max-len"
)

// INFO shows these settings.
const (
	hzSetting      = "hz"
	backlogSetting = "repl-backlog-size"
)

// findSetting looks up a setting by its name or an alias. It returns nil if there is none.
func findSetting(all []setting, name []byte) *setting {
	index := slices.IndexFunc(all, func(s setting) bool {
		return slices.ContainsFunc(s.names, func(n string) bool { return syntax.IsWord(name, n) })
	})
	if index < 0 {
		return nil
	}
	return &all[index]
}

// settings are the values that clients have set.
type settings struct {
	mu sync.Mutex
	// values is keyed by setting.names[0].
	values map[string]string
}

func (s *settings) get(target *setting) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if value, ok := s.values[target.names[0]]; ok {
		return value
	}
	return target.defaultValue
}

// number returns the value of a setting that is an integer.
func (s *settings) number(name string) int64 {
	n, _ := syntax.ParseInt([]byte(s.get(findSetting(allSettings(), []byte(name)))))
	return n
}

func (s *settings) set(values map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values == nil {
		s.values = make(map[string]string)
	}
	for name, value := range values {
		s.values[name] = value
	}
}

func yesOrNo(value string) (normalized, fault string) {
	normalized = strings.ToLower(value)
	if normalized != "yes" && normalized != "no" {
		return "", "argument must be 'yes' or 'no'"
	}
	return normalized, ""
}

func oneOf(words ...string) func(string) (string, string) {
	return func(value string) (normalized, fault string) {
		normalized = strings.ToLower(value)
		if !slices.Contains(words, normalized) {
			return "", "argument(s) must be one of the following: " + strings.Join(words, ", ")
		}
		return normalized, ""
	}
}

func number(low, high int64) func(string) (string, string) {
	return func(value string) (normalized, fault string) {
		n, ok := syntax.ParseInt([]byte(value))
		switch {
		case !ok:
			return "", "argument couldn't be parsed into an integer"
		case n < low || n > high:
			return "", fmt.Sprintf("argument must be between %d and %d inclusive", low, high)
		}
		return value, ""
	}
}

func bytesAtLeast(low int64) func(string) (string, string) {
	return func(value string) (normalized, fault string) {
		n, ok := parseBytes(value)
		switch {
		case !ok:
			return "", "argument must be a memory value"
		case n < uint64(low) || n > math.MaxInt64:
			return "", fmt.Sprintf("argument must be between %d and %d inclusive", low, int64(math.MaxInt64))
		}
		return itoa(int64(n)), ""
	}
}

// clamped wraps check so that it clamps accepted values to the range from low to high.
func clamped(low, high int64, check func(string) (string, string)) func(string) (string, string) {
	return func(value string) (normalized, fault string) {
		normalized, fault = check(value)
		if n, ok := syntax.ParseInt([]byte(normalized)); ok {
			normalized = itoa(min(max(n, low), high))
		}
		return normalized, fault
	}
}

// parseBytes parses a size such as 1048576, 1mb (2^20 bytes) or 1m (10^6 bytes).
func parseBytes(value string) (uint64, bool) {
	digits := strings.TrimRight(strings.ToLower(value), "bkmg")
	units := map[string]uint64{"": 1, "b": 1, "k": 1000, "kb": 1 << 10, "m": 1e6, "mb": 1 << 20, "g": 1e9, "gb": 1 << 30}
	unit, ok := units[strings.ToLower(value[len(digits):])]
	if digits == "" {
		return 0, ok
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if errors.Is(err, strconv.ErrRange) {
		return math.MaxUint64, ok
	}
	if ok && n > math.MaxUint64/unit {
		return math.MaxUint64, ok
	}
	return n * unit, ok && err == nil
}
