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
func CallOf(name string) Call { return Call{Command: catalog.ByName(name)} }

// ParseCall looks up the command in args, so that it can be checked without being run. For ONCE, which runs another
// command at most once, it returns that other command. Errors are worded as in Redis.
func ParseCall(db int, args [][]byte) (Call, error) {
	switch e := catalog.Find(args); {
	case e == nil:
		return Call{}, redisError("Command '" + truncateName(args[0]) + "' not found")
	case !e.Takes(len(args)):
		return Call{}, redisError("wrong number of arguments for '" + e.Name + "' command")
	case e.Name == "once":
		return ParseCall(db, args[3:])
	default:
		return Call{Command: e, Args: args, Database: db}, nil
	}
}

// Permit returns nil if the user may make the call, and otherwise the reason why not. It ignores whether the user is
// enabled.
func (u *User) Permit(c Call) *Refusal { return u.check(&c, true /* strict */) }

// DryRun is like Permit, but makes only the checks that Redis makes, for ACL DRYRUN. It considers only the keys that
// COMMAND reports.
func (u *User) DryRun(c Call) *Refusal { return u.check(&c, false /* strict */) }

// check returns nil if a selector allows the call, and otherwise the refusal of the selector that passed the most
// checks. If strict is true, it also checks accesses that the key specifications omit.
func (u *User) check(c *Call, strict bool) *Refusal {
	if u.unrestricted {
		return nil
	}
	var buf [8]catalog.Key
	keys := c.Command.AppendKeys(buf[:0], c.Args)
	var closest missingRight
	for i := range u.Selectors {
		missing := u.Selectors[i].check(c, keys)
		if missing.reason == 0 && strict {
			missing = u.Selectors[i].checkUnspecified(c)
		}
		if missing.reason == 0 {
			return nil
		}
		isLaterArg := missing.reason == closest.reason && missing.argIndex > closest.argIndex
		if missing.reason > closest.reason || isLaterArg {
			closest = missing
		}
	}
	return closest.refusal(u, c)
}

// missingRight describes why a selector does not allow a call. The zero value means that the call is allowed.
type missingRight struct {
	reason Reason
	// argIndex is the index of the argument with the forbidden key or channel, or 0 if the call needs all keys.
	argIndex int
	use      catalog.Use
	// db is the forbidden database, or -1 if the call needs all databases.
	db int
}

func (m missingRight) refusal(u *User, c *Call) *Refusal {
	r := &Refusal{User: u.Name, Reason: m.reason, Object: c.Command.Name, use: m.use, suspended: u.suspended}
	switch {
	case m.reason == ReasonDatabase && m.db >= 0:
		r.Object = strconv.Itoa(m.db)
	case m.reason == ReasonDatabase, m.reason == ReasonKey && m.argIndex == 0:
		r.Object = "*"
		r.needsAll = true
	case m.reason == ReasonKey, m.reason == ReasonChannel:
		r.Object = truncateName(c.Args[m.argIndex])
		r.isPattern = c.Command.Name == "psubscribe"
	}
	if optionIndex := sortPatternOption(c); r.needsAll && optionIndex > 0 {
		r.option = string(bytes.ToUpper(c.Args[optionIndex]))
	}
	return r
}

func (s *Selector) check(c *Call, keys []catalog.Key) missingRight {
	if !s.commands.allows(c.Command, c.Args) && !c.Command.Has("no_auth") {
		return missingRight{reason: ReasonCommand}
	}
	if s.databases != allDatabases {
		if db, isForbidden := s.forbiddenDatabase(c); isForbidden {
			return missingRight{reason: ReasonDatabase, db: db}
		}
	}
	for _, k := range keys {
		if !s.allowsKey(c.Args[k.At], k.Use) {
			return missingRight{reason: ReasonKey, argIndex: k.At, use: k.Use}
		}
	}
	if c.Command.Group != "pubsub" {
		return missingRight{}
	}
	lastChannelArg := 0
	switch c.Command.Name {
	case "publish", "spublish":
		lastChannelArg = min(1, len(c.Args)-1)
	case "subscribe", "ssubscribe", "psubscribe":
		lastChannelArg = len(c.Args) - 1
	}
	for i := 1; i <= lastChannelArg; i++ {
		if !s.allowsChannel(c.Args[i], c.Command.Name == "psubscribe") {
			return missingRight{reason: ReasonChannel, argIndex: i}
		}
	}
	return missingRight{}
}

// forbiddenDatabase returns a database that the call uses and the selector does not allow, or -1 if the call needs all
// databases. The result isForbidden is false if the selector allows every database that the call uses.
func (s *Selector) forbiddenDatabase(c *Call) (db int, isForbidden bool) {
	var dbArgs [][]byte
	switch args := c.Args; c.Command.Name {
	case "flushall", "flotilla|backup", "flotilla|restore":
		return -1, true
	case "select", "swapdb":
		dbArgs = args[min(1, len(args)):]
	case "move", "copy":
		for _, key := range c.Command.Others(args) {
			db, _ := keyname.Split(key)
			dbArgs = append(dbArgs, []byte(strconv.Itoa(db)))
		}
	}
	for _, arg := range dbArgs {
		if n, ok := syntax.ParseInt(arg); ok && n >= 0 && n < keyname.DatabaseCount && !s.allowsDatabase(int(n)) {
			return int(n), true
		}
	}
	return c.Database, c.Command.InDatabase && c.Command.Name != "swapdb" && !s.allowsDatabase(c.Database)
}

// checkUnspecified checks the accesses to keys that a command's key specifications omit.
func (s *Selector) checkUnspecified(c *Call) missingRight {
	var allKeysUse catalog.Use
	switch c.Command.Name {
	case "flushdb", "flushall", "flotilla|restore":
		allKeysUse = catalog.Write
	case "flotilla|backup":
		allKeysUse = catalog.Read
	case "sort", "sort_ro":
		// Redis misses the real destination if an earlier destination is named like an option, as in "STORE by STORE
		// key".
		if missing := s.checkUsedKeys(c, 1 /* skipCount */, catalog.Write); missing.reason != 0 {
			return missing
		}
		if sortPatternOption(c) > 0 {
			allKeysUse = catalog.Read
		}
	case "pfmerge":
		// Without a source key, the specifications do not even find the destination.
		if len(c.Args) == 2 {
			return s.checkUsedKeys(c, 0 /* skipCount */, readWrite)
		}
	case "xreadgroup", "pfdebug":
		// These commands also write. In addition, the specification mistakes a consumer group named "streams" for the
		// option STREAMS.
		return s.checkUsedKeys(c, 0 /* skipCount */, readWrite)
	case "xclaim", "xautoclaim":
		// These commands return entries, so they need read access too.
		return s.checkUsedKeys(c, 0 /* skipCount */, readWrite)
	case "zadd":
		// ZADD INCR returns the score, so it needs read access too.
		if hasIncrOption(c.Args) {
			return s.checkUsedKeys(c, 0 /* skipCount */, readWrite)
		}
	case "georadius", "georadiusbymember":
		// The specification finds the first STORE option, but the command uses the last one.
		return s.checkUsedKeys(c, 1 /* skipCount */, catalog.Write)
	}
	if allKeysUse != 0 && !s.allowsPrefix(nil, allKeysUse) {
		return missingRight{reason: ReasonKey, use: allKeysUse}
	}
	return missingRight{}
}

// hasIncrOption reports whether a ZADD has the option INCR.
func hasIncrOption(args [][]byte) bool {
	for _, arg := range args[min(2, len(args)):] {
		// Skip the other options, which all have two letters.
		if len(arg) != len("nx") || arg[0] <= '9' {
			return bytes.EqualFold(arg, []byte("incr"))
		}
	}
	return false
}

// checkUsedKeys checks the keys that the command really uses, according to KeysOf. skipCount is the number of
// leading keys to ignore.
func (s *Selector) checkUsedKeys(c *Call, skipCount int, use catalog.Use) missingRight {
	if !c.Command.Takes(len(c.Args)) {
		return missingRight{}
	}
	keyIndexes, _ := c.Command.KeysOf(c.Args)
	for _, argIndex := range keyIndexes[min(skipCount, len(keyIndexes)):] {
		if !s.allowsKey(c.Args[argIndex], use) {
			return missingRight{reason: ReasonKey, argIndex: argIndex, use: use}
		}
	}
	return missingRight{}
}

// sortPatternOption returns the index of the first option of SORT that builds key names from a pattern, or 0 if there
// is none.
func sortPatternOption(c *Call) int {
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

func (s *Selector) allowsKey(name []byte, use catalog.Use) bool {
	for i := range s.keys {
		if p := &s.keys[i]; p.use&use == use && p.matches(name) {
			return true
		}
	}
	return false
}

// allowsPrefix reports whether a single pattern allows this use of all keys with the prefix.
func (s *Selector) allowsPrefix(prefix []byte, use catalog.Use) bool {
	return slices.ContainsFunc(s.keys, func(p pattern) bool { return p.use&use == use && p.prefixOnly && bytes.HasPrefix(prefix, p.prefix) })
}

// allowsChannel reports whether the selector allows a channel or a channel pattern. As in Redis, a pattern must be
// identical to one of the selector's, unless all channels are allowed.
func (s *Selector) allowsChannel(name []byte, isPattern bool) bool {
	return matchesAllNames(s.channels) || slices.ContainsFunc(s.channels, func(p pattern) bool {
		if isPattern {
			return bytes.Equal(p.text, name)
		}
		return p.matches(name)
	})
}
