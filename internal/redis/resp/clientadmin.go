package resp

import (
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// runClientKill disconnects clients of this node. There are two forms: an address, or options with values.
func runClientKill(j *job) {
	if len(j.args) == 3 {
		addr := string(j.arg(2))
		if j.killClients(func(c *conn) bool { return c.nc.RemoteAddr().String() == addr }) == 0 {
			j.fail("ERR No such client")
			return
		}
		j.reply(reply.OK())
		return
	}
	var filters []func(*conn) bool
	skipMe := true
	for i := 2; i < len(j.args); i += 2 {
		if i+1 == len(j.args) {
			j.fail(errSyntax)
			return
		}
		if syntax.IsWord(j.arg(i), "skipme") && (syntax.IsWord(j.arg(i+1), "yes") || syntax.IsWord(j.arg(i+1), "no")) {
			skipMe = syntax.IsWord(j.arg(i+1), "yes")
			continue
		}
		filter, ok := j.killOption(j.arg(i), j.arg(i+1))
		if !ok {
			return
		}
		filters = append(filters, filter)
	}
	j.reply(reply.Int(int64(j.killClients(func(c *conn) bool {
		return (!skipMe || c != j.c) && !slices.ContainsFunc(filters, func(filter func(*conn) bool) bool { return !filter(c) })
	}))))
}

func (j *job) killOption(option, value []byte) (filter func(*conn) bool, ok bool) {
	switch {
	case syntax.IsWord(option, "id"):
		id, ok := syntax.ParseInt(value)
		if !ok || id <= 0 {
			return nil, j.failed("ERR client-id should be greater than 0")
		}
		return func(c *conn) bool { return c.id == uint64(id) }, true
	case syntax.IsWord(option, "type"):
		return j.clientFilter([][]byte{option, value})
	case syntax.IsWord(option, "addr"):
		return func(c *conn) bool { return c.nc.RemoteAddr().String() == string(value) }, true
	case syntax.IsWord(option, "laddr"):
		return func(c *conn) bool { return c.nc.LocalAddr().String() == string(value) }, true
	case syntax.IsWord(option, "user"):
		if j.c.server.users.Table().User(string(value)) == nil {
			return nil, j.failed("ERR No such user '" + clip(value, quotedBytesMax) + "'")
		}
		return func(c *conn) bool { return c.mailbox.login.name() == string(value) }, true
	}
	return nil, j.failed(errSyntax)
}

// killClients disconnects the matching clients and returns their number. If the client that sent the command matches,
// it still gets the reply.
func (j *job) killClients(matches func(*conn) bool) (n int) {
	for _, c := range j.c.server.conns.all() {
		switch {
		case !matches(c):
			continue
		case c == j.c:
			c.quits = true
		default:
			c.disconnect()
		}
		n++
	}
	return n
}

// pause is the state of CLIENT PAUSE. It delays the commands of all clients of this node, except for commands in the
// "connection" group.
type pause struct {
	// endMs is when the pause ends, in Unix milliseconds, or 0 if there is no pause.
	endMs atomic.Int64
	// includesReads is true if reads are paused as well as writes.
	includesReads atomic.Bool
}

const pausePollInterval = 10 * time.Millisecond

// blocks reports whether a command has to wait now.
func (p *pause) blocks(cmd *command) bool {
	until := p.endMs.Load()
	if until == 0 || cmd.Group == "connection" {
		return false
	}
	if time.Now().UnixMilli() >= until {
		p.endMs.CompareAndSwap(until, 0)
		return false
	}
	if p.includesReads.Load() || cmd.Has("write") || cmd.Name == "exec" {
		return true
	}
	return cmd.Group == "scripting" && !cmd.Reads()
}

// waitForUnpause waits until the pause is over, or the server is closed. It returns false if the connection ends first.
func (c *conn) waitForUnpause(cmd *command) bool {
	c.pipe.flush()
	c.pipe.endGrants()
	for c.server.pause.blocks(cmd) {
		select {
		case <-time.After(pausePollInterval):
		case <-c.gone:
			return false
		case <-c.server.closed:
			return true
		}
	}
	return true
}

func runClientPause(j *job) {
	ms, ok := syntax.ParseInt(j.arg(2))
	pausesReads := len(j.args) == 3 || syntax.IsWord(j.arg(3), "all")
	switch {
	case len(j.args) > 4:
		j.fail(errSyntax)
	case !pausesReads && !syntax.IsWord(j.arg(3), "write"):
		j.fail("ERR CLIENT PAUSE mode must be WRITE or ALL")
	case !ok:
		j.fail(errTimeoutInteger)
	case ms < 0:
		j.fail(errTimeoutNegative)
	default:
		now := time.Now().UnixMilli()
		j.c.server.pause.includesReads.Store(pausesReads)
		j.c.server.pause.endMs.Store(now + min(ms, 1<<53-now))
		j.reply(reply.OK())
	}
}

func runClientUnpause(j *job) {
	j.c.server.pause.endMs.Store(0)
	j.reply(reply.OK())
}

func runClientList(j *job) {
	matches, ok := j.clientFilter(j.args[2:])
	if !ok {
		return
	}
	j.c.updateProfile(j.cmd)
	conns := j.c.server.conns.all()
	slices.SortFunc(conns, func(a, b *conn) int { return int(int64(a.id) - int64(b.id)) })
	var b strings.Builder
	now := time.Now()
	for _, c := range conns {
		if matches(c) && !isClosed(c.gone) {
			b.WriteString(c.describe(now))
			b.WriteByte('\n')
		}
	}
	j.reply(reply.Verbatim(b.String()))
}

// clientFilter parses the options TYPE and ID of CLIENT LIST.
func (j *job) clientFilter(args [][]byte) (matches func(*conn) bool, ok bool) {
	switch {
	case len(args) == 0:
		return func(*conn) bool { return true }, true
	case len(args) == 2 && syntax.IsWord(args[0], "type"):
		wantsNormal := syntax.IsWord(args[1], "normal")
		isType := func(w string) bool { return syntax.IsWord(args[1], w) }
		if !wantsNormal && !slices.ContainsFunc([]string{"master", "replica", "slave", "pubsub"}, isType) {
			return nil, j.failed("ERR Unknown client type '" + clip(args[1], quotedBytesMax) + "'")
		}
		wantsSubscribers := syntax.IsWord(args[1], "pubsub")
		return func(c *conn) bool {
			return (wantsNormal || wantsSubscribers) && c.profile.get().subscribed() == wantsSubscribers
		}, true
	case len(args) > 1 && syntax.IsWord(args[0], "id"):
		ids := make(map[uint64]bool)
		for _, a := range args[1:] {
			id, ok := syntax.ParseInt(a)
			if !ok {
				return nil, j.failed("ERR Invalid client ID")
			}
			ids[uint64(id)] = true
		}
		return func(c *conn) bool { return ids[c.id] }, true
	}
	return nil, j.failed(errSyntax)
}
