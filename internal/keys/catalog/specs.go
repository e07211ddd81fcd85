package catalog

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Use is the access that a command needs to a key. 0 means that it only reveals the key's existence, type or size.
type Use uint8

// The uses of a key.
const (
	// Read means that the command returns or copies the key's data.
	Read Use = 1 << iota
	// Write means that the command changes the key.
	Write
)

// Key is an argument that names a key.
type Key struct {
	// At is the index of the argument.
	At  int
	Use Use
}

// Spec is a Redis key specification. The fields Begin and Find are its begin_search and find_keys steps. Each holds the
// type of the step, followed by its parameters.
type Spec struct {
	Flags, Notes string
	Begin, Find  []string

	use Use
	// notKey is true if the argument only looks like a key, such as the channel of SPUBLISH.
	notKey bool
	// The keys begin after the first argument that equals keyword. The search for it starts at startIndex. If keyword
	// is empty, the keys begin at startIndex itself.
	keyword    string
	startIndex int
	// hasKeyCount is true if an argument gives the number of keys (the type "keynum").
	hasKeyCount bool
	// findParams holds the parameters of find_keys. If hasKeyCount is true, they are the offset of the key count, the
	// offset of the first key, and the step. Otherwise they are the offset of the last key, the step, and a divisor for
	// the number of remaining arguments.
	findParams [3]int
}

func readSpec(fields []string) Spec {
	s := Spec{Flags: fields[0], Begin: strings.Fields(fields[1]), Find: strings.Fields(fields[2]), Notes: strings.Join(fields[3:], "")}
	for _, flag := range strings.Fields(s.Flags) {
		switch flag {
		case "access":
			s.use |= Read
		case "insert", "update", "delete":
			s.use |= Write
		case "not_key":
			s.notKey = true
		}
	}
	s.startIndex, _ = strconv.Atoi(s.Begin[len(s.Begin)-1])
	if s.Begin[0] == "keyword" {
		s.keyword = s.Begin[1]
	}
	s.hasKeyCount = s.Find[0] == "keynum"
	for i, number := range s.Find[1:] {
		s.findParams[i], _ = strconv.Atoi(number)
	}
	return s
}

// AppendKeys appends the keys that Redis would find in args. It may append none if args is so malformed that the
// command fails. Redis misses a key in a few valid calls of SORT, GEORADIUS, XREADGROUP and PFMERGE; KeysOf finds it.
func (e *Entry) AppendKeys(keys []Key, args [][]byte) []Key {
	switch {
	case !e.Takes(len(args)):
		return keys
	case e.special != noSpecial:
		return e.special.appendKeys(keys, args)
	}
	oldLen := len(keys)
	for i := range e.Specs {
		s := &e.Specs[i]
		first := s.searchStart(args)
		if first == 0 {
			continue
		}
		first, last, step, wellFormed := s.keyRange(args, first)
		if last < first || last >= len(args) {
			return keys[:oldLen]
		}
		// If the key count is malformed, Redis is satisfied with any right to each key, so Use stays 0. It also checks the
		// destination after the other keys, so the destination moves to the end.
		if !wellFormed {
			destinationKeys := slices.Clone(keys[oldLen:])
			keys = keys[:oldLen]
			for argIndex := first; argIndex <= last; argIndex += step {
				keys = append(keys, Key{At: argIndex})
			}
			for _, k := range destinationKeys {
				keys = append(keys, Key{At: k.At})
			}
			return keys
		}
		for argIndex := first; argIndex <= last; argIndex += step {
			keys = append(keys, Key{argIndex, s.use})
		}
	}
	return keys
}

// FlagsOf returns the flags of a key from AppendKeys, as COMMAND GETKEYSANDFLAGS shows them.
func FlagsOf(e *Entry, k Key) string {
	if e.special == noSpecial {
		// Specifications of one command that have the same use also have the same flags.
		if i := slices.IndexFunc(e.Specs, func(s Spec) bool { return s.use == k.Use }); i >= 0 {
			return e.Specs[i].Flags
		}
	}
	return [...]string{Read: "RO access", Write: "OW update", Read | Write: "RW access update"}[k.Use]
}

// searchStart returns the index at which the search for keys begins, or 0 if the specification does not apply to args.
func (s *Spec) searchStart(args [][]byte) int {
	switch {
	case s.notKey:
		return 0
	case s.keyword == "":
		return s.startIndex
	}
	for argIndex := s.startIndex; argIndex < len(args)-1; argIndex++ {
		if equalFold(args[argIndex], s.keyword) {
			return argIndex + 1
		}
	}
	return 0
}

// keyRange returns the positions of the keys. wellFormed is false if the key count is not a valid non-negative integer.
func (s *Spec) keyRange(args [][]byte, start int) (first, last, step int, wellFormed bool) {
	switch {
	case s.hasKeyCount:
		countArg := args[start+s.findParams[0]]
		n, ok := syntax.ParseInt(countArg)
		first = start + s.findParams[1]
		return first, first + (max(0, min(atoi(countArg), len(args)))-1)*s.findParams[2], s.findParams[2], ok && n >= 0
	case s.findParams[0] >= 0:
		return start, start + s.findParams[0], s.findParams[1], true
	case s.findParams[2] == 0:
		return start, len(args) + s.findParams[0], s.findParams[1], true
	}
	return start, start + (len(args)-start)/s.findParams[2] - 1, s.findParams[1], true
}

// atoi parses the leading digits of arg like C's atoi, which Redis uses for key counts.
func atoi(arg []byte) int {
	arg = bytes.TrimLeft(arg, " \t\n\v\f\r")
	end := 0
	if len(arg) > 0 && (arg[0] == '+' || arg[0] == '-') {
		end++
	}
	for end < len(arg) && '0' <= arg[end] && arg[end] <= '9' {
		end++
	}
	n, _ := strconv.ParseInt(string(arg[:end]), 10, 64)
	return int(int32(n))
}

// specialCommand names a command whose options decide which keys it has, or how it uses them.
type specialCommand uint8

const (
	noSpecial specialCommand = iota
	specialSet
	specialBitField
	specialSort
	specialSortRO
	specialMigrate
)

func specialCommandOf(name string) specialCommand {
	return specialCommand(1 + slices.Index([]string{"set", "bitfield", "sort", "sort_ro", "migrate"}, name))
}

func (s specialCommand) appendKeys(keys []Key, args [][]byte) []Key {
	switch s {
	case specialSet:
		if slices.ContainsFunc(args[3:], func(arg []byte) bool { return equalFold(arg, "get") }) || SetHasComparison(args) {
			return append(keys, Key{1, Read | Write})
		}
		return append(keys, Key{1, Write})
	case specialBitField:
		return append(keys, Key{1, bitFieldUse(args[2:])})
	case specialMigrate:
		return appendMigrateKeys(keys, args)
	}
	keys = append(keys, Key{1, Read})
	if argIndex := sortDestination(args); s == specialSort && argIndex > 0 {
		keys = append(keys, Key{argIndex, Write})
	}
	return keys
}

// SetHasComparison reports whether IFEQ or IFNE is among the arguments of SET that follow the value. The reply to such a
// call reveals something about the old value. So unlike in Redis, the call needs read access to the key.
func SetHasComparison(args [][]byte) bool {
	return slices.ContainsFunc(args[3:], func(arg []byte) bool { return equalFold(arg, "ifeq") || equalFold(arg, "ifne") })
}

// sortDestination returns the index of the key after the last STORE, or 0 if there is none. Like Redis, it misreads a
// destination that is named like an option.
func sortDestination(args [][]byte) (index int) {
	for i := 2; i+1 < len(args); i++ {
		switch {
		case equalFold(args[i], "limit"):
			i += 2
		case equalFold(args[i], "get"), equalFold(args[i], "by"):
			i++
		case equalFold(args[i], "store"):
			index = i + 1
		}
	}
	return index
}

func bitFieldUse(args [][]byte) Use {
	for len(args) > 0 {
		switch {
		case equalFold(args[0], "get") && len(args) > 2:
			args = args[3:]
		case equalFold(args[0], "overflow") && len(args) > 1:
			args = args[2:]
		default:
			return Read | Write
		}
	}
	return Read
}

func appendMigrateKeys(keys []Key, args [][]byte) []Key {
	hasList := slices.ContainsFunc(args[2:len(args)-1], func(arg []byte) bool { return equalFold(arg, "keys") })
	for i := 6; hasList && i < len(args); i++ {
		switch {
		case equalFold(args[i], "auth"):
			i++
		case equalFold(args[i], "auth2"):
			i += 2
		case equalFold(args[i], "keys"):
			for argIndex := i + 1; argIndex < len(args) && len(args[3]) == 0; argIndex++ {
				keys = append(keys, Key{argIndex, Read | Write})
			}
			return keys
		}
	}
	return append(keys, Key{3, Read | Write})
}

func equalFold(arg []byte, word string) bool {
	return len(arg) == len(word) && strings.EqualFold(string(arg), word)
}
