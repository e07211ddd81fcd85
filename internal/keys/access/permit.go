package access

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// Call is a command with its arguments and the selected database.
type Call struct {
	Command *catalog.Entry
	// Args begins with the name of the command.
	Args     [][]byte
	Database int
}

// CallOf returns the call of a command without arguments, such as "flotilla|status". The command must exist.
func CallOf(name string) Call { return Call{Command: catalog.Named(name)} }

// ParseCall looks up the command in args, so that it can be checked without being run. For ONCE, it returns the wrapped
// command. Errors are worded as in Redis.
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

// Permit returns nil if the user may make the call, and otherwise the reason why not. It ignores User.On.
func (u *User) Permit(c Call) *Refusal { return u.check(&c, true) }

// DryRun is like Permit, but makes only the checks that Redis makes, for ACL DRYRUN. It considers only the keys that
// COMMAND reports.
func (u *User) DryRun(c Call) *Refusal { return u.check(&c, false) }

// check returns nil if a selector allows the call, and otherwise the refusal of the selector that passed the most
// checks. If strict is true, it also checks accesses that the key specifications omit.
func (u *User) check(c *Call, strict bool) *Refusal {
	if u.unrestricted {
		return nil
	}
	var space [8]catalog.Key
	keys := c.Command.AppendKeys(space[:0], c.Args)
	var closest missingRight
	for i := range u.Selectors {
		f := u.Selectors[i].check(c, keys)
		if f.reason == 0 && strict {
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

// missingRight describes why a selector does not allow a call. The zero value means that the call is allowed.
type missingRight struct {
	reason Reason
	// at is the index of the argument with the forbidden key or channel, or 0 if the call needs all keys.
	at  int
	use catalog.Use
	// db is the forbidden database, or -1 if the call needs all databases.
	db int
}

func (f missingRight) refusal(u *User, c *Call) *Refusal {
	r := &Refusal{User: u.Name, Reason: f.reason, Object: c.Command.Name, use: f.use, suspended: u.suspended}
	switch {
	case f.reason == ReasonDatabase && f.db >= 0:
		r.Object = strconv.Itoa(f.db)
	case f.reason == ReasonDatabase, f.reason == ReasonKey && f.at == 0:
		r.Object = "*"
		r.needsAll = true
	case f.reason == ReasonKey, f.reason == ReasonChannel:
		r.Object = clip(c.Args[f.at])
		r.pattern = c.Command.Name == "psubscribe"
	}
	if at := unnamedSortKeys(c); r.needsAll && at > 0 {
		r.option = string(bytes.ToUpper(c.Args[at]))
	}
	return r
}

func (s *Selector) check(c *Call, keys []catalog.Key) missingRight {
	if !s.commands.allows(c.Command, c.Args) && !c.Command.Has("no_auth") {
		return missingRight{reason: ReasonCommand}
	}
	if s.databases != allDatabases {
		if db, lacks := s.lacksDatabase(c); lacks {
			return missingRight{reason: ReasonDatabase, db: db}
		}
	}
	for _, k := range keys {
		if !s.hasKey(c.Args[k.At], k.Use) {
			return missingRight{reason: ReasonKey, at: k.At, use: k.Use}
		}
	}
	if c.Command.Group != "pubsub" {
		return missingRight{}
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
			return missingRight{reason: ReasonChannel, at: at}
		}
	}
	return missingRight{}
}

// lacksDatabase returns a database that the call uses and the selector does not allow, or -1 if the call needs all
// databases.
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

// checkUnnamed checks the accesses to keys that a command's key specifications omit.
func (s *Selector) checkUnnamed(c *Call) missingRight {
	var every catalog.Use
	switch c.Command.Name {
	case "flushdb", "flushall", "flotilla|restore":
		every = catalog.Write
	case "flotilla|backup":
		every = catalog.Read
	case "sort", "sort_ro":
		// Redis misses the real destination if an earlier one is named like an option, as in "STORE by STORE key".
		if f := s.checkOwnKeys(c, 1, catalog.Write); f.reason != 0 {
			return f
		}
		if unnamedSortKeys(c) > 0 {
			every = catalog.Read
		}
	case "pfmerge":
		// Without a source key, the specifications do not even find the destination.
		if len(c.Args) == 2 {
			return s.checkOwnKeys(c, 0, readWrite)
		}
	case "xreadgroup", "pfdebug":
		// These commands also write. In addition, the specification mistakes a group named "streams" for the option.
		return s.checkOwnKeys(c, 0, readWrite)
	case "xclaim", "xautoclaim":
		// These commands return entries, so they need read access too.
		return s.checkOwnKeys(c, 0, readWrite)
	case "zadd":
		// ZADD INCR returns the score, so it needs read access too.
		if increments(c.Args) {
			return s.checkOwnKeys(c, 0, readWrite)
		}
	case "georadius", "georadiusbymember":
		// The specification finds the first STORE option, but the command uses the last one.
		return s.checkOwnKeys(c, 1, catalog.Write)
	}
	if every != 0 && !s.hasPrefix(nil, every) {
		return missingRight{reason: ReasonKey, use: every}
	}
	return missingRight{}
}

// increments reports whether a ZADD has the option INCR.
func increments(args [][]byte) bool {
	for _, arg := range args[min(2, len(args)):] {
		// Skip the other options, which all have two letters.
		if len(arg) != len("nx") || arg[0] <= '9' {
			return bytes.EqualFold(arg, []byte("incr"))
		}
	}
	return false
}

// checkOwnKeys checks the keys that the command really uses, according to KeysOf. It ignores the first skip keys.
func (s *Selector) checkOwnKeys(c *Call, skip int, use catalog.Use) missingRight {
	if !c.Command.Takes(len(c.Args)) {
		return missingRight{}
	}
	keys, _ := c.Command.KeysOf(c.Args)
	for _, at := range keys[min(skip, len(keys)):] {
		if !s.hasKey(c.Args[at], use) {
			return missingRight{reason: ReasonKey, at: at, use: use}
		}
	}
	return missingRight{}
}

// unnamedSortKeys returns the index of the first option of SORT that builds key names from a pattern, or 0 if there is
// none.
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

// hasPrefix reports whether a single pattern allows this use of all keys with the prefix.
func (s *Selector) hasPrefix(prefix []byte, use catalog.Use) bool {
	return slices.ContainsFunc(s.keys, func(p pattern) bool { return p.use&use == use && p.prefixOnly && bytes.HasPrefix(prefix, p.prefix) })
}

// hasChannel reports whether the selector allows a channel or a channel pattern. As in Redis, a pattern must be
// identical to one of the selector's, unless all channels are allowed.
func (s *Selector) hasChannel(name []byte, isPattern bool) bool {
	return isAll(s.channels) || slices.ContainsFunc(s.channels, func(p pattern) bool {
		return isPattern && bytes.Equal(p.text, name) || !isPattern && p.matches(name)
	})
}
