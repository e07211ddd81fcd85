package resp

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// parameter is a CONFIG parameter that reflects how the server really behaves, unlike the tuning values in
// settings.go. CONFIG SET always accepts its current value.
type parameter struct {
	name  string
	value func(*Server) string
	// fixedReason is the reason why CONFIG SET rejects other values. If it is empty, any value is accepted and ignored.
	fixedReason string
}

func parameters() []parameter {
	const (
		needsRestart = "this cannot be changed while the node runs"
		neverEvicts  = "no keys are ever evicted"
		onMajority   = "each write is on a majority of its nodes"
		followsNode  = "the memory of clients follows from --memory"
	)
	constant := func(v string) func(*Server) string {
		return func(*Server) string { return v }
	}
	// Parameters that name files, such as dir, are missing on purpose. A job that copies dump.rdb should fail.
	return []parameter{
		{"acl-pubsub-default", constant("resetchannels"), "new users have no channels"},
		{"aclfile", constant(""), errImmutable},
		// Writes are always synced, whatever the client sets for appendfsync or appendonly.
		{"appendfsync", constant("always"), ""},
		{"appendonly", constant("yes"), ""},
		{"client-output-buffer-limit", constant(fmt.Sprintf("normal 0 0 0 slave 0 0 0 pubsub %d %d 60", inboxBytesMax, inboxBytesSoft)), followsNode},
		{"cluster-enabled", constant("no"), errImmutable},
		{"daemonize", constant("no"), errImmutable},
		{"databases", constant(strconv.Itoa(keyname.DatabaseCount)), errImmutable},
		{"enable-debug-command", constant("no"), errImmutable},
		{"enable-module-command", constant("no"), errImmutable},
		{"io-threads", constant("1"), errImmutable},
		{"maxclients", func(s *Server) string { return itoa(int64(s.options.MaxClients)) }, needsRestart},
		{"maxmemory", constant("0"), neverEvicts},
		{"maxmemory-clients", constant("0"), followsNode},
		{"maxmemory-policy", constant("noeviction"), neverEvicts},
		{"min-replicas-to-write", constant("0"), onMajority},
		{"min-slaves-to-write", constant("0"), onMajority},
		{keyevents.Name, enabledNotifications, "the cluster has no shards yet"},
		{"port", func(s *Server) string { return strconv.Itoa(s.tcpPort()) }, needsRestart},
		{"proto-max-bulk-len", constant(itoa(limits.StringBytesMax)), "the largest size of values is fixed"},
		{"replicaof", constant(""), errImmutable},
		{"requirepass", func(s *Server) string { return s.options.Password }, needsRestart},
		{"save", constant(""), ""},
		{"slaveof", constant(""), errImmutable},
		{"tcp-keepalive", constant("15"), ""},
		{"timeout", func(s *Server) string { return itoa(int64(s.options.IdleTimeout.Seconds())) }, needsRestart},
	}
}

// finderValues has the parameters whose values differ at the finder port, which looks like a Redis Cluster.
var finderValues = map[string]string{"databases": "1", "cluster-enabled": "yes"}

func enabledNotifications(s *Server) string {
	if !s.feed.available() {
		return ""
	}
	return s.feed.notifier.classes.current().String()
}

// refusalReason returns why the parameter cannot have a value, "" if it can.
func (p *parameter) refusalReason(s *Server, value string) string {
	current := p.value(s)
	if p.name == keyevents.Name {
		switch _, ok := keyevents.Parse(value); {
		case !ok:
			return errEventClass
		case s.feed.available():
			return ""
		}
	}
	sizeBytes, isSize := parseBytes(value)
	if p.fixedReason == "" || value == current {
		return ""
	}
	if p.name == "maxmemory-policy" && strings.EqualFold(value, current) {
		return ""
	}
	if isSize && strconv.FormatUint(sizeBytes, 10) == current {
		return ""
	}
	return p.fixedReason
}

const (
	errImmutable  = "can't set immutable config"
	errEventClass = "Invalid event class character. Use '" + keyevents.Syntax + "'."
)

func configCommand() *command {
	return newCommand("config", "Read parameters", 0, nil,
		newCommand("config|get", "Parameters that match patterns", 0, runConfigGet),
		newCommand("config|set", "Tune the node; settings that promise something are fixed", 0, runConfigSet),
		newCommand("config|resetstat", "Set INFO's counters to 0", 0, runConfigResetStat),
		newCommand("config|rewrite", "Refused: there is no file", 0, always(reply.Error("ERR The server is running without a config file"))),
		newCommand("config|help", "Describe CONFIG's subcommands", 0, help(
			"GET <pattern>", "    List the settings whose names match.",
			"SET <directive> <value>", "    Set a parameter of this node until it restarts. notify-keyspace-events applies to all nodes.",
			"RESETSTAT", "    Set the counters of INFO to zero.")),
	)
}

func runConfigGet(j *job) {
	var elems []reply.Reply
	addIfMatches := func(name string, value func() string) {
		if slices.ContainsFunc(j.args[2:], func(pattern []byte) bool { return glob.Match(lowerOf(pattern), []byte(name)) }) {
			elems = append(elems, reply.Text(name), reply.Text(value()))
		}
	}
	for _, p := range parameters() {
		if value, differs := finderValues[p.name]; differs && j.c.finder != nil {
			p.value = func(*Server) string { return value }
		}
		addIfMatches(p.name, func() string { return p.value(j.c.server) })
	}
	for _, s := range allSettings() {
		for _, name := range s.names {
			addIfMatches(name, func() string { return j.c.server.settings.get(&s) })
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
		j.fail(errSyntax)
		return
	}
	params := parameters()
	settings := allSettings()
	newValues := make(map[string]string)
	// classes is the new value of notify-keyspace-events, if there is one.
	var classes *keyevents.Classes
	for i := 0; i < len(pairs); i += 2 {
		value := string(pairs[i+1])
		name := clip(pairs[i], quotedBytesMax)
		errorPrefix := "CONFIG SET failed (possibly related to argument '" + name + "') - "
		if s := findSetting(settings, pairs[i]); s != nil {
			value, fault := s.check(value)
			if fault != "" {
				j.fail("ERR " + errorPrefix + fault)
				return
			}
			if _, isDuplicate := newValues[s.names[0]]; isDuplicate {
				j.fail("ERR " + errorPrefix + "duplicate parameter")
				return
			}
			newValues[s.names[0]] = value
			continue
		}
		index := slices.IndexFunc(params, func(p parameter) bool { return syntax.IsWord(pairs[i], p.name) })
		if index < 0 {
			j.fail("ERR Unknown option or number of arguments for CONFIG SET - '" + name + "'")
			return
		}
		switch reason := params[index].refusalReason(j.c.server, value); reason {
		case "":
			if params[index].name == keyevents.Name && j.c.server.feed.available() {
				classes = new(keyevents.Classes)
				*classes, _ = keyevents.Parse(value)
			}
		case errImmutable, errEventClass:
			j.fail("ERR " + errorPrefix + reason)
			return
		default:
			j.fail(unsupported + errorPrefix + errImmutable + ": " + reason)
			return
		}
	}
	if classes != nil && !j.setNotificationClasses(*classes) {
		return
	}
	j.c.server.settings.set(newValues)
	if thresholdUs, ok := syntax.ParseInt([]byte(newValues[slowLogThresholdSetting])); ok {
		j.c.server.stats.slowThresholdUs.Store(thresholdUs)
	}
	j.reply(reply.OK())
}

// setNotificationClasses changes notify-keyspace-events on behalf of the client. If it returns false, it has set an
// error reply.
func (j *job) setNotificationClasses(classes keyevents.Classes) bool {
	caller := access.Remote{OnBehalfOf: access.OnBehalfOf(j.c.mailbox.login.name()), ClientHost: j.c.host}
	ctx, cancel := context.WithTimeout(access.WithCaller(context.Background(), caller), j.c.server.options.RequestTimeout)
	defer cancel()
	fault := j.c.server.feed.notifier.classes.set(ctx, classes)
	if fault != "" {
		j.fail(fault)
	}
	return fault == ""
}

func runConfigResetStat(j *job) {
	j.c.server.stats.reset()
	j.c.server.commands.forEach(func(c *command) { c.calls.reset() })
	j.reply(reply.OK())
}
