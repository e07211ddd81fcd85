package client

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ScanOption selects the keys of a Scan, Count or Clear. Every ReadOption is a ScanOption too.
type ScanOption interface{ applyScan(*scanSpec) }

type scanOption func(*scanSpec)

func (o scanOption) applyScan(s *scanSpec) { o(s) }

func (o readOption) applyScan(s *scanSpec) { s.readOptions = append(s.readOptions, o) }

// scanSpec holds the options of a scan.
type scanSpec struct {
	start, end, prefix []byte
	limit              int
	keysOnly           bool
	// reverse is true if the keys come in descending order.
	reverse bool
	// after is the argument of After. newScanSpec has already narrowed start or end by it.
	after string
	// onlyShard is the only shard to scan, or allShards.
	onlyShard   int
	readOptions []ReadOption
	// placeBefore is set only when a waiter scans the queue of a lock. It is a fencing token: the scan looks for the
	// last entry with a lower token. See flotillav1.Scan.PlaceBefore.
	placeBefore uint64
	// isOfLock is true if the prefix comes from the name of a lock, so that a * in it is no mistake.
	isOfLock bool

	// mustBeShort ends the scan with errLongScan if its first responses show that it has many keys.
	mustBeShort bool
	// given is the set of options that were passed.
	given scanOptionSet
	// hasLostOption is true if an option was nil, or a later one has replaced its value.
	hasLostOption bool
	// mistakes are those that the options have in any call.
	mistakes mistakes
	// err is set if the options must be refused.
	err error
}

// scanOptionSet is a set of the options that have a value.
type scanOptionSet uint8

const (
	prefixOption scanOptionSet = 1 << iota
	rangeOption
	limitOption
	shardOption
	afterOption
)

// noteRepeat records that an option has replaced another value, if that is so.
func (s *scanSpec) noteRepeat(isRepeat bool, name mistake) {
	s.hasLostOption = s.hasLostOption || isRepeat
	s.mistakes.addIf(isRepeat, name+isRepeated)
}

// give notes an option. It reports whether the option was given before.
func (s *scanSpec) give(option scanOptionSet) (isRepeat bool) {
	isRepeat = s.given&option != 0
	s.given |= option
	return isRepeat
}

// Prefix selects keys that begin with prefix. A prefix that contains a whole tag in braces, such as
// "user:{7}", is quick: all such keys are in one shard.
func Prefix(prefix string) ScanOption {
	return scanOption(func(s *scanSpec) {
		s.noteRepeat(s.give(prefixOption) && prefix != string(s.prefix), "Prefix")
		s.prefix = []byte(prefix)
	})
}

// Range selects keys from start up to but not including end. An empty end means no upper limit.
func Range(start, end string) ScanOption {
	return scanOption(func(s *scanSpec) {
		isSame := start == string(s.start) && end == string(s.end)
		s.noteRepeat(s.give(rangeOption) && !isSame, "Range")
		s.start, s.end = []byte(start), []byte(end)
	})
}

// Limit ends the scan after the given number of keys. 0 means no limit. Count ignores it, and Clear refuses it.
func Limit(keys int) ScanOption {
	return scanOption(func(s *scanSpec) {
		s.noteRepeat(s.give(limitOption) && keys != s.limit, "Limit")
		s.limit = keys
	})
}

// Reverse returns the keys in descending order, so that Limit keeps the highest ones. It does not change which keys Prefix
// and Range select: the start of a Range is still its lower bound.
func Reverse() ScanOption {
	return scanOption(func(s *scanSpec) { s.reverse = true })
}

// After continues a scan behind the given key: with higher keys, or with lower ones if the scan has Reverse. To get the
// next page, repeat the options of the scan, and add After with the last key that it returned. That key need not exist any
// more. After("") starts at the beginning, in both directions. Any other key must have the scan's Prefix.
func After(key string) ScanOption {
	return scanOption(func(s *scanSpec) {
		if s.give(afterOption) && key != s.after {
			s.err = fmt.Errorf("%w: After is given twice", ErrInvalid)
		}
		s.after = key
	})
}

// KeysOnly omits the values.
func KeysOnly() ScanOption {
	return scanOption(func(s *scanSpec) { s.keysOnly = true })
}

// InShard selects the keys of one shard.
func InShard(shard int) ScanOption {
	return scanOption(func(s *scanSpec) {
		s.noteRepeat(s.give(shardOption) && shard != s.onlyShard, "InShard")
		s.onlyShard = shard
	})
}

const allShards = -1

// newScanSpec applies the options of a call.
func newScanSpec(options []ScanOption) scanSpec {
	spec := scanSpec{onlyShard: allShards}
	for _, o := range options {
		if o == nil {
			spec.hasLostOption = true
			spec.mistakes = append(spec.mistakes, nilOption)
			continue
		}
		o.applyScan(&spec)
	}
	spec.check()
	if spec.after != "" {
		spec.skipThrough(spec.after)
	}
	return spec
}

// warn logs the mistakes of options that are not refused.
func (s *scanSpec) warn(log *mistakeLog, call string) {
	if s.err == nil {
		log.warn(call, s.mistakes...)
	}
}

// check looks for mistakes in the options. It must run before After narrows the range, which may then well be empty.
func (s *scanSpec) check() {
	start, end, prefix := string(s.start), string(s.end), string(s.prefix)
	isEmpty := end != "" && start >= end
	endsBeforePrefix := end != "" && end <= prefix
	startsBehindPrefix := start > prefix && !strings.HasPrefix(start, prefix)
	s.mistakes = append(s.mistakes, readMistakes(s.readOptions)...)
	s.mistakes.addIf(isEmpty, "the Range is empty, because its start is not below its end: the end is excluded, and Reverse gives descending order")
	s.mistakes.addIf(endsBeforePrefix || startsBehindPrefix, "no key has the Prefix and is in the Range: the bounds are whole keys, including the prefix")
	s.mistakes.addIf(isPattern(prefix) && !s.isOfLock, patternPrefix)
	s.mistakes.addIf(s.limit < 0, "the Limit is negative, which means no limit")
	switch {
	case s.reverse && isEmpty && start != end:
		s.err = fmt.Errorf("%w: the start of the Range is above its end: the lower bound comes first even with Reverse", ErrInvalid)
	case s.after != "" && !strings.HasPrefix(s.after, prefix):
		s.err = fmt.Errorf("%w: the key of After, %q, lacks the prefix %q", ErrInvalid, clip(s.after), clip(prefix))
	}
}

// isUnbounded reports whether the range has all keys of the database.
func (s *scanSpec) isUnbounded() bool {
	return len(s.prefix)+len(s.end) == 0 && string(s.start) <= "\x00"
}

// contains reports whether a key is within the bounds of the scan.
func (s *scanSpec) contains(key string) bool {
	return strings.HasPrefix(key, string(s.prefix)) && key >= string(s.start) && (len(s.end) == 0 || key < string(s.end))
}

// precedes reports whether the scan returns key a before key b.
func (s *scanSpec) precedes(a, b string) bool {
	if s.reverse {
		return a > b
	}
	return a < b
}

// skipThrough narrows the range to the keys that the scan returns after the given one.
func (s *scanSpec) skipThrough(key string) {
	if s.reverse {
		s.keepBelow(key)
	} else {
		s.keepAbove(key)
	}
}

// stopBefore narrows the range to the keys that the scan returns before the given one.
func (s *scanSpec) stopBefore(key string) {
	if s.reverse {
		s.keepAbove(key)
	} else {
		s.keepBelow(key)
	}
}

func (s *scanSpec) keepAbove(key string) {
	s.start = []byte(max(string(s.start), key+"\x00"))
}

func (s *scanSpec) keepBelow(key string) {
	if len(s.end) == 0 || key < string(s.end) {
		s.end = []byte(key)
	}
}

// shards returns the shards that may have keys of the scan. Shards of the same group are adjacent.
func (s *scanSpec) shards(m *shardmap.Map) ([]uint32, error) {
	switch {
	case s.err != nil:
		return nil, s.err
	case s.given&shardOption != 0 && (s.onlyShard >= len(m.Shards) || s.onlyShard < 0):
		return nil, fmt.Errorf("%w: no shard %d: the cluster has %d, from 0", ErrInvalid, s.onlyShard, len(m.Shards))
	case s.onlyShard >= 0:
		return []uint32{uint32(s.onlyShard)}, nil
	case hasCompleteTag(s.prefix):
		return []uint32{uint32(m.Sharding().Shard(s.prefix))}, nil
	}
	return shardscan.SortByGroup(m, 0, len(m.Shards)), nil
}

// hasCompleteTag reports whether the prefix contains a whole tag in braces. All keys with the
// prefix are then in one shard.
func hasCompleteTag(prefix []byte) bool {
	braceIndex := bytes.IndexByte(prefix, '{')
	return braceIndex >= 0 && bytes.IndexByte(prefix[braceIndex+1:], '}') > 0
}
