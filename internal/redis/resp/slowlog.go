package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// SlowRequests returns the last slow commands, the newest first.
func (s *Server) SlowRequests() []*flotillav1.SlowRequest {
	entries, _ := s.stats.slowLog.Items()
	slow := make([]*flotillav1.SlowRequest, len(entries))
	for i := range entries {
		slow[i] = entries[i].request()
	}
	return slow
}

func (e *slowCommand) request() *flotillav1.SlowRequest {
	key := e.call.key
	if key == nil && e.call.cmd.Keys[0] == 1 {
		key = e.call.firstArg
	}
	r := &flotillav1.SlowRequest{EndMs: e.endedAt.UnixMilli(), TookUs: e.latency.Microseconds(), Door: "redis",
		Client: e.client.String(), ClientName: e.name, User: e.user, Command: e.call.cmd.Name, Key: key,
		Database: uint32(e.call.database), Failed: e.failed}
	if p := e.call.path; p.wasSent {
		shard := uint64(p.shard)
		r.Shard = &shard
		r.DelayedUs = int64(p.delayedUs)
		r.SpentUs = int64(p.spentUs)
		r.LogUs = int64(p.logUs)
	}
	return r
}

func slowLogCommand() *command {
	return newCommand("slowlog", "The commands that took longest lately", 0, nil,
		newCommand("slowlog|get", "The last slow commands", 0, withLargeReply(runSlowLogGet)),
		newCommand("slowlog|len", "Number of slow commands that are kept", 0, runSlowLogLen),
		newCommand("slowlog|reset", "Forget them", 0, runSlowLogReset),
		newCommand("slowlog|help", "Describe SLOWLOG's subcommands", 0, help(
			"GET [<count>]", "    List this node's latest slow commands: 10 by default, all with -1.",
			"LEN", "    Count the entries of the slow log.",
			"RESET", "    Empty the slow log.")),
	)
}

func runSlowLogGet(j *job) {
	count := int64(10)
	switch n, ok := int64(0), true; {
	case !j.hasArgsMax(3):
		return
	case len(j.args) == 3:
		n, ok = syntax.ParseInt(j.arg(2))
		if !ok || n < -1 {
			j.fail("ERR count should be greater than or equal to -1")
			return
		}
		count = n
		if n == -1 {
			count = requeststats.LatestMax
		}
	}
	entries, nextID := latestSlowCommands(j.c.server)
	r := reply.Array()
	// The first argument may be a key, or a script that names one.
	hidesFirstArg := !j.readsAllKeys()
	for i := range entries[:min(count, int64(len(entries)))] {
		e := &entries[i]
		args := reply.Array()
		for position, a := range e.args() {
			if hidesFirstArg && position == 1 {
				a = "(redacted)"
			}
			args.Elems = append(args.Elems, reply.Text(a))
		}
		r.Elems = append(r.Elems, reply.Array(reply.Int(int64(nextID)-1-int64(i)), reply.Int(e.endedAt.Unix()), reply.Int(e.latency.Microseconds()),
			args, reply.Text(e.client.String()), reply.Text(e.name)))
	}
	j.reply(r)
}

// readsAllKeys reports whether the job's user is known to have the right to read all keys.
func (j *job) readsAllKeys() bool {
	if j.isQuestion {
		return false
	}
	u := j.c.mailbox.login.restrictedUser()
	return u == nil || u.ReadsAll()
}

// latestSlowCommands returns the latest slow commands, up to slowlog-max-len, and the ID of the next entry.
func latestSlowCommands(s *Server) ([]slowCommand, uint64) {
	entries, nextID := s.stats.slowLog.Items()
	entriesMax := s.settings.number(slowLogMaxSetting)
	return entries[:min(entriesMax, int64(len(entries)))], nextID
}

func runSlowLogLen(j *job) {
	entries, _ := latestSlowCommands(j.c.server)
	j.reply(reply.Int(int64(len(entries))))
}

func runSlowLogReset(j *job) {
	j.c.server.stats.slowLog.Clear()
	j.reply(reply.OK())
}
