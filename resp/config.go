package resp

import (
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// parameter is a CONFIG parameter that, unlike a setting, reflects how the server really behaves. CONFIG SET always
// accepts its current value.
type parameter struct {
	name  string
	value func(*Server) string
	// fixed is the reason why CONFIG SET rejects other values. If it is empty, any value is accepted and ignored.
	fixed string
}

func parameters() []parameter {
	const (
		running = "this cannot be changed while the node runs"
		evicts  = "no keys are ever evicted"
	)
	is := func(v string) func(*Server) string {
		return func(*Server) string { return v }
	}
	return []parameter{
		// Writes are always synced, whatever value the client sets.
		{"appendfsync", is("always"), ""},
		{"appendonly", is("yes"), ""},
		{"databases", is(strconv.Itoa(keyname.Databases)), errImmutable},
		{"maxclients", func(s *Server) string { return itoa(int64(s.options.MaxClients)) }, running},
		{"maxmemory", is("0"), evicts},
		{"maxmemory-policy", is("noeviction"), evicts},
		{"min-replicas-to-write", is("0"), "each write is on a majority of its nodes"},
		{topicNotifications, notificationsOn, "the only events are del (g) and expired (x), with K and E"},
		{"proto-max-bulk-len", func(s *Server) string { return itoa(int64(limits.OfString(s.level()))) }, "the largest size of values is fixed"},
		{"requirepass", func(s *Server) string { return s.options.Password }, running},
		{"save", is(""), ""},
		{"tcp-keepalive", is("15"), running},
		{"timeout", func(s *Server) string { return itoa(int64(s.options.IdleTimeout.Seconds())) }, running},
	}
}

func notificationsOn(s *Server) string {
	if !s.feed.available() {
		return ""
	}
	return s.feed.notifier.classes()
}

// refuses returns why the parameter cannot have a value, "" if it can.
func (p *parameter) refuses(s *Server, value string) string {
	now := p.value(s)
	if p.name == topicNotifications && s.feed.available() && strings.Trim(value, notificationClasses) == "" {
		return ""
	}
	asked, isSize := parseBytes(value)
	if p.fixed == "" || value == now || isSize && strconv.FormatUint(asked, 10) == now {
		return ""
	}
	return p.fixed
}

const errImmutable = "can't set immutable config"

func configCommand() *command {
	return own("config", "Read parameters", 0, nil,
		own("config|get", "Parameters that match patterns", 0, runConfigGet),
		own("config|set", "Tune the node; settings that promise something are fixed", 0, runConfigSet),
		own("config|resetstat", "Set INFO's counters to 0", 0, runConfigResetStat),
		own("config|rewrite", "Refused: there is no file", 0, always(reply.Error("ERR The server is running without a config file"))),
		own("config|help", "Describe CONFIG's subcommands", 0, help(
			"GET <pattern>", "    List the settings whose names match.",
			"SET <directive> <value>", "    Set a parameter of this node until it restarts.",
			"RESETSTAT", "    Begin the counts of INFO anew.")),
	)
}

func runConfigGet(j *job) {
	var elems []reply.Reply
	tell := func(name string, value func() string) {
		if slices.ContainsFunc(j.args[2:], func(pattern []byte) bool { return glob.Match(lowerOf(pattern), []byte(name)) }) {
			elems = append(elems, reply.Text(name), reply.Text(value()))
		}
	}
	for _, p := range parameters() {
		if p.name == "databases" && j.c.finder != nil {
			// Redis Cluster has only one database.
			p.value = func(*Server) string { return "1" }
		}
		tell(p.name, func() string { return p.value(j.c.server) })
	}
	for _, s := range allSettings() {
		for _, name := range s.names {
			tell(name, func() string { return j.c.server.settings.get(&s) })
		}
	}
	j.reply(reply.Map(elems...))
}

func lowerOf(b []byte) []byte {
	lower, _ := appendLower(make([]byte, 0, len(b)), b)
	return lower
}

// runConfigSet applies either all of the given values or none.
func runConfigSet(j *job) {
	pairs := j.args[2:]
	if len(pairs)%2 != 0 {
		j.fail(wrongArity("config|set"))
		return
	}
	all := parameters()
	settings := allSettings()
	kept := make(map[string]string)
	// classes holds the new value of notify-keyspace-events, if there is one.
	var classes [][]byte
	for i := 0; i < len(pairs); i += 2 {
		value := string(pairs[i+1])
		name := clip(pairs[i], unknownBytesMax)
		failed := "CONFIG SET failed (possibly related to argument '" + name + "') - "
		if s := findSetting(settings, pairs[i]); s != nil {
			value, fault := s.check(value)
			if fault != "" {
				j.fail("ERR " + failed + fault)
				return
			}
			if _, twice := kept[s.names[0]]; twice {
				j.fail("ERR " + failed + "duplicate parameter")
				return
			}
			kept[s.names[0]] = value
			continue
		}
		at := slices.IndexFunc(all, func(p parameter) bool { return syntax.IsWord(pairs[i], p.name) })
		if at < 0 {
			j.fail("ERR Unknown option or number of arguments for CONFIG SET - '" + name + "'")
			return
		}
		switch why := all[at].refuses(j.c.server, value); why {
		case "":
			if all[at].name == topicNotifications && j.c.server.feed.available() {
				classes = pairs[i+1 : i+2]
			}
		case errImmutable:
			j.fail("ERR " + failed + why)
			return
		default:
			j.fail(unsupported + failed + errImmutable + ": " + why)
			return
		}
	}
	j.c.server.settings.set(kept)
	for _, value := range classes {
		// Tell all nodes, because the client may subscribe at another one.
		j.c.server.pubsub.Broadcast(topicNotifications, slices.Clone(value))
	}
	if from, ok := syntax.ParseInt([]byte(kept[slowLogFrom])); ok {
		j.c.server.stats.slowFrom.Store(from)
	}
	j.reply(reply.OK())
}

func runConfigResetStat(j *job) {
	j.c.server.stats.reset()
	j.c.server.commands.each(func(c *command) { c.calls.reset() })
	j.reply(reply.OK())
}
