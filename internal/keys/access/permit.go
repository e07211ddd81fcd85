package access

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Call is a command with its arguments, in the database that is selected.
type Call struct {
	Command  *catalog.Entry
	Args     [][]byte // with the name of the command
	Database int
}

// CallOf returns the call of a command without arguments, such as "flotilla|status". The command must exist.
func CallOf(name string) Call { return Call{Command: catalog.Named(name)} }

// ParseCall looks up the command that arguments call, for a question about it. ONCE stands for the command after it. The error is worded as in Redis.
func ParseCall(db int, args [][]byte) (Call, error) {
	switch e := catalog.Find(args); {
	case e == nil:
		return Call{}, redisError("Command '" + clip(args[0]) + "' not found")
	case !e.Takes(len(args)):
		return Call{}, redisError("wrong number of arguments for '" + e.Name + "' command")
	case e.Name == "once":
		return ParseCall(db, args[3:])
	default:
		return Call{Command: e, Args: args, Database: db}, nil
	}
}

// Permit returns why the user may not make a call, nil if it may. Whether the user is on does not matter.
func (u *User) Permit(c Call) *Refusal { return u.check(&c, true) }

// DryRun is Permit with only the rules of Redis, for ACL DRYRUN. It does not know which keys a command uses beyond what COMMAND says.
func (u *User) DryRun(c Call) *Refusal { return u.check(&c, false) }

// check returns the refusal of the selector that came closest.
func (u *User) check(c *Call, whole bool) *Refusal {
	if u.unrestricted {
		return nil
	}
	var space [8]catalog.Key
	keys := c.Command.AppendKeys(space[:0], c.Args)
	var closest fault
	for i := range u.Selectors {
		f := u.Selectors[i].check(c, keys)
		if f.reason == 0 && whole {
			f = u.Selectors[i].checkUnnamed(c)
		}
		if f.reason == 0 {
			return nil
		}
		if f.reason > closest.reason || f.reason == closest.reason && f.at > closest.at {
			closest = f
		}
	}
	return closest.refusal(u, c)
}

// fault is what a selector lacks for a call. The zero value is nothing.
type fault struct {
	reason Reason
	at     int // the argument with the key or channel; 0: all keys
	use    catalog.Use
	db     int // -1: all
}

func (f fault) refusal(u *User, c *Call) *Refusal {
	r := &Refusal{User: u.Name, Reason: f.reason, Object: c.Command.Name, use: f.use, suspended: u.suspended}
	switch {
	case f.reason == ReasonDatabase && f.db >= 0:
		r.Object = strconv.Itoa(f.db)
	case f.reason == ReasonDatabase, f.reason == ReasonKey && f.at == 0:
		r.Object, r.every = "*", true
	case f.reason == ReasonKey, f.reason == ReasonChannel:
		r.Object, r.pattern = clip(c.Args[f.at]), c.Command.Name == "psubscribe"
	}
	if at := unnamedSortKeys(c); r.every && at > 0 {
		r.option = string(bytes.ToUpper(c.Args[at]))
	}
	return r
}

func (s *Selector) check(c *Call, keys []catalog.Key) fault {
	if !s.commands.allows(c.Command, c.Args) && !c.Command.Has("no_auth") {
		return fault{reason: ReasonCommand}
	}
	if s.databases != allDatabases {
		if db, lacks := s.lacksDatabase(c); lacks {
			return fault{reason: ReasonDatabase, db: db}
		}
	}
	for _, k := range keys {
		if !s.hasKey(c.Args[k.At], k.Use) {
			return fault{reason: ReasonKey, at: k.At, use: k.Use}
		}
	}
	if c.Command.Group != "pubsub" {
		return fault{}
	}
	last := 0
	switch c.Command.Name {
	case "publish", "spublish":
		last = min(1, len(c.Args)-1)
	case "subscribe", "ssubscribe", "psubscribe":
		last = len(c.Args) - 1
	}
	for at := 1; at <= last; at++ {
		if !s.hasChannel(c.Args[at], c.Command.Name == "psubscribe") {
			return fault{reason: ReasonChannel, at: at}
		}
	}
	return fault{}
}

// lacksDatabase returns a database that a call uses and the selector does not have, -1 if the call needs all.
func (s *Selector) lacksDatabase(c *Call) (db int, lacks bool) {
	var named [][]byte
	switch args := c.Args; c.Command.Name {
	case "flushall", "flotilla|backup", "flotilla|restore":
		return -1, true
	case "select", "swapdb":
		named = args[min(1, len(args)):]
	case "move", "copy":
		for _, key := range c.Command.Others(args) {
			db, _ := keyname.Split(key)
			named = append(named, []byte(strconv.Itoa(db)))
		}
	}
	for _, arg := range named {
		if n, ok := syntax.ParseInt(arg); ok && n >= 0 && n < keyname.Databases && !s.has(int(n)) {
			return int(n), true
		}
	}
	return c.Database, c.Command.InDatabase && c.Command.Name != "swapdb" && !s.has(c.Database)
}

// checkUnnamed checks what a command does with keys although its key specifications do not say so.
func (s *Selector) checkUnnamed(c *Call) fault {
	var every catalog.Use
	switch c.Command.Name {
	case "flushdb", "flushall", "flotilla|restore":
		every = catalog.Write
	case "flotilla|backup":
		every = catalog.Read
	case "sort", "sort_ro":
		if f := s.checkOwnKeys(c, 1, catalog.Write); f.reason != 0 { // Redis misses the destination in STORE by STORE key
			return f
		}
		if unnamedSortKeys(c) > 0 {
			every = catalog.Read
		}
	case "pfmerge":
		if len(c.Args) == 2 { // without a source, the specifications find no key at all
			return s.checkOwnKeys(c, 0, readWrite)
		}
	case "xreadgroup", "pfdebug": // they write. The specification also mistakes a group named "streams" for that option
		return s.checkOwnKeys(c, 0, readWrite)
	case "xclaim", "xautoclaim": // they reply entries
		return s.checkOwnKeys(c, 0, readWrite)
	case "zadd":
		if increments(c.Args) { // it replies the score
			return s.checkOwnKeys(c, 0, readWrite)
		}
	case "georadius", "georadiusbymember": // the specification finds the first STORE, but the last one counts
		return s.checkOwnKeys(c, 1, catalog.Write)
	}
	if every != 0 && !s.hasPrefix(nil, every) {
		return fault{reason: ReasonKey, use: every}
	}
	return fault{}
}

// increments reports whether a ZADD has the option INCR.
func increments(args [][]byte) bool {
	for _, arg := range args[min(2, len(args)):] {
		if len(arg) != len("nx") || arg[0] <= '9' { // the other options have two letters
			return bytes.EqualFold(arg, []byte("incr"))
		}
	}
	return false
}

// checkOwnKeys checks the keys that the command itself finds in its arguments, except the first skip of them.
func (s *Selector) checkOwnKeys(c *Call, skip int, use catalog.Use) fault {
	if !c.Command.Takes(len(c.Args)) {
		return fault{}
	}
	keys, _ := c.Command.KeysOf(c.Args)
	for _, at := range keys[min(skip, len(keys)):] {
		if !s.hasKey(c.Args[at], use) {
			return fault{reason: ReasonKey, at: at, use: use}
		}
	}
	return fault{}
}

// unnamedSortKeys returns the place of the first option of SORT that makes up names of keys, 0 if the call has none.
func unnamedSortKeys(c *Call) int {
	for i := 2; i+1 < len(c.Args) && (c.Command.Name == "sort" || c.Command.Name == "sort_ro"); i++ {
		switch option := string(bytes.ToLower(c.Args[i][:min(len(c.Args[i]), 8)])); {
		case option == "get", option == "by" && slices.Contains(c.Args[i+1], '*'):
			return i
		case option == "by", option == "store":
			i++
		case option == "limit":
			i += 2
		}
	}
	return 0
}

func (s *Selector) hasKey(name []byte, use catalog.Use) bool {
	for i := range s.keys {
		if p := &s.keys[i]; p.use&use == use && p.matches(name) {
			return true
		}
	}
	return false
}

// hasPrefix reports whether one pattern has all keys with a prefix.
func (s *Selector) hasPrefix(prefix []byte, use catalog.Use) bool {
	return slices.ContainsFunc(s.keys, func(p pattern) bool { return p.use&use == use && p.plain && bytes.HasPrefix(prefix, p.prefix) })
}

// hasChannel checks a channel, or a pattern of channels. As in Redis, the selector must have the very same pattern.
func (s *Selector) hasChannel(name []byte, isPattern bool) bool {
	return isAll(s.channels) || slices.ContainsFunc(s.channels, func(p pattern) bool {
		return isPattern && bytes.Equal(p.text, name) || !isPattern && p.matches(name)
	})
}
