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

	"github.com/flotilla-kv/flotilla/internal/base/requests"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// setting is a Redis parameter that tunes memory or speed without changing any guarantee. Programs set such parameters
// and exit if that fails. So CONFIG SET validates the value as Redis does, and keeps it until the node restarts. Only
// the settings of the slow log and of ACL LOG have an effect.
type setting struct {
	// names holds the current name, followed by any older aliases.
	names        []string
	defaultValue string
	check        func(value string) (kept, fault string)
}

func allSettings() []setting {
	const (
		most    = math.MaxInt64
		mostInt = math.MaxInt32
	)
	named := func(names ...string) []string { return names }
	return []setting{
		{named(aclLogMax), "128", number(0, most)},
		{named("active-defrag-cycle-max"), "25", number(1, 99)},
		{named("active-defrag-cycle-min"), "1", number(1, 99)},
		{named("active-defrag-ignore-bytes"), "104857600", bytesFrom(1)},
		{named("active-defrag-max-scan-fields"), "1000", number(1, most)},
		{named("active-defrag-threshold-lower"), "10", number(0, 1000)},
		{named("active-defrag-threshold-upper"), "100", number(0, 1000)},
		{named("active-expire-effort"), "1", number(1, 10)},
		{named("activedefrag"), "no", yesOrNo},
		{named("activerehashing"), "yes", yesOrNo},
		{named("aof-rewrite-incremental-fsync"), "yes", yesOrNo},
		{named("aof-use-rdb-preamble"), "yes", yesOrNo},
		{named("auto-aof-rewrite-min-size"), "67108864", bytesFrom(0)},
		{named("auto-aof-rewrite-percentage"), "100", number(0, mostInt)},
		{named("busy-reply-threshold", "lua-time-limit"), "5000", number(0, most)},
		{named("dynamic-hz"), "yes", yesOrNo},
		{named("hash-max-listpack-entries", "hash-max-ziplist-entries"), "512", number(0, most)},
		{named("hash-max-listpack-value", "hash-max-ziplist-value"), "64", bytesFrom(0)},
		{named("hll-sparse-max-bytes"), "3000", bytesFrom(0)},
		{named("hz"), "10", clamped(1, 500, number(0, mostInt))},
		{named("jemalloc-bg-thread"), "yes", yesOrNo},
		{named("latency-monitor-threshold"), "0", number(0, most)},
		{named("latency-tracking"), "no", yesOrNo},
		{named("lazyfree-lazy-eviction"), "no", yesOrNo},
		{named("lazyfree-lazy-expire"), "no", yesOrNo},
		{named("lazyfree-lazy-server-del"), "no", yesOrNo},
		{named("lazyfree-lazy-user-del"), "no", yesOrNo},
		{named("lazyfree-lazy-user-flush"), "no", yesOrNo},
		{named("lfu-decay-time"), "1", number(0, mostInt)},
		{named("lfu-log-factor"), "10", number(0, mostInt)},
		{named("list-compress-depth"), "0", number(0, mostInt)},
		{named("list-max-listpack-size", "list-max-ziplist-size"), "-2", number(math.MinInt32, mostInt)},
		{named("loglevel"), "notice", oneOf("debug", "verbose", "notice", "warning")},
		{named("maxmemory-eviction-tenacity"), "10", number(0, 100)},
		{named("maxmemory-samples"), "5", number(1, mostInt)},
		{named("no-appendfsync-on-rewrite"), "no", yesOrNo},
		{named("rdb-save-incremental-fsync"), "yes", yesOrNo},
		{named("rdbcompression"), "yes", yesOrNo},
		{named("repl-backlog-size"), "1048576", clamped(16<<10, most, bytesFrom(1))},
		{named("repl-backlog-ttl"), "3600", number(0, most)},
		{named("replica-lazy-flush", "slave-lazy-flush"), "no", yesOrNo},
		{named("sanitize-dump-payload"), "yes", oneOf("no", "yes", "clients")},
		{named("set-max-intset-entries"), "512", number(0, most)},
		{named(slowLogFrom), strconv.Itoa(int(requests.SlowTime / time.Microsecond)), number(-1, most)},
		{named(slowLogMax), strconv.Itoa(requests.LatestMax), number(0, most)},
		{named("stop-writes-on-bgsave-error"), "yes", yesOrNo},
		{named("stream-node-max-bytes"), "4096", bytesFrom(0)},
		{named("stream-node-max-entries"), "100", number(0, most)},
		{named("tracking-table-max-keys"), "1000000", number(0, most)},
		{named("zset-max-listpack-entries", "zset-max-ziplist-entries"), "128", number(0, most)},
		{named("zset-max-listpack-value", "zset-max-ziplist-value"), "64", bytesFrom(0)},
	}
}

// The settings of the slow log.
const (
	// slowLogFrom is the threshold in microseconds. The value -1 disables the log.
	slowLogFrom = "slowlog-log-slower-than"
	slowLogMax  = "slowlog-max-len"
)

// findSetting looks up a setting by its name or an alias. It returns nil if there is none.
func findSetting(all []setting, name []byte) *setting {
	at := slices.IndexFunc(all, func(s setting) bool {
		return slices.ContainsFunc(s.names, func(n string) bool { return syntax.IsWord(name, n) })
	})
	if at < 0 {
		return nil
	}
	return &all[at]
}

// settings are the values that clients have set.
type settings struct {
	mu sync.Mutex
	// kept is keyed by setting.names[0].
	kept map[string]string
}

func (s *settings) get(of *setting) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if value, ok := s.kept[of.names[0]]; ok {
		return value
	}
	return of.defaultValue
}

func (s *settings) set(values map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kept == nil {
		s.kept = make(map[string]string)
	}
	for name, value := range values {
		s.kept[name] = value
	}
}

func yesOrNo(value string) (kept, fault string) {
	kept = strings.ToLower(value)
	if kept != "yes" && kept != "no" {
		return "", "argument must be 'yes' or 'no'"
	}
	return kept, ""
}

func oneOf(words ...string) func(string) (string, string) {
	return func(value string) (kept, fault string) {
		kept = strings.ToLower(value)
		if !slices.Contains(words, kept) {
			return "", "argument(s) must be one of the following: " + strings.Join(words, ", ")
		}
		return kept, ""
	}
}

func number(low, high int64) func(string) (string, string) {
	return func(value string) (kept, fault string) {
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

func bytesFrom(low int64) func(string) (string, string) {
	return func(value string) (kept, fault string) {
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
	return func(value string) (kept, fault string) {
		kept, fault = check(value)
		if n, ok := syntax.ParseInt([]byte(kept)); ok {
			kept = itoa(min(max(n, low), high))
		}
		return kept, fault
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
	if errors.Is(err, strconv.ErrRange) || ok && n > math.MaxUint64/unit {
		return math.MaxUint64, ok
	}
	return n * unit, ok && err == nil
}
