package virtual

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// TestRedisHistoriesOnTwoShards stores each key of a history twice, in two shards. All commands of a pipeline then wait
// for the same shards, so the node combines them. The shards are in two groups, except while one of them is moved.
func TestRedisHistoriesOnTwoShards(t *testing.T) {
	t.Parallel()
	faults := []fault{movedShard, isolatedLeader, unpluggedLeader, killedLeader}
	for target, name := range []string{"participant", "home"} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, fault{}, "{history}", func(s *scenario) {
				s.SetSetting("balancing", "off") // The planner must not move the shard while the test does.
				tags := keyOfEachGroup(s.Cluster)
				s.key = tags[target]
				var callers []history.Caller
				for i := range 2 * nodes {
					c := &twinConn{conn: connTo(s.Cluster, i%nodes), tags: tags}
					defer c.close()
					callers = append(callers, history.Caller{Conn: c})
				}
				h, faultTimes := checkHistoryDuring(s, faults, callers, 60*time.Millisecond)
				for i, f := range faults {
					count := 0
					for _, op := range h.Ops {
						if op.Route == combinedRoute && op.End > faultTimes[i] && op.End < faultTimes[i+1] {
							count++
						}
					}
					if s.t.Logf("%s: %d transactions were combined", f.name, count); count == 0 {
						s.t.Error("want at least one")
					}
				}
			})
		})
	}
}

// TestScriptHistories sends most operations as calls of one script, which so writes in some calls and only reads in others.
// The fault hits the group of the first key, where a call is tried as a read, or that of the second.
func TestScriptHistories(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name                  string
		first, second, target int
	}{
		{"one-group", 0, 0, 0}, {"ascending-groups", 0, 1, 0}, {"descending-groups", 1, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			runScenario(t, fault{}, "{history}", func(s *scenario) {
				s.SetSetting("balancing", "off") // The planner must not move the shard while the test does.
				tags := keyOfEachGroup(s.Cluster)
				s.key = tags[c.target]
				var callers []history.Caller
				for i := range 2 * nodes {
					twins := &twinConn{conn: connTo(s.Cluster, i%nodes), tags: []string{tags[c.first] + "a", tags[c.second] + "b"}, usesScripts: true}
					defer twins.close()
					callers = append(callers, history.Caller{Conn: twins})
				}
				checkHistoryDuring(s, []fault{movedShard, isolatedLeader, killedLeader}, callers, 60*time.Millisecond)
			})
		})
	}
}

// combinedRoute marks a transaction that has shared its request with an earlier one of its pipeline.
const combinedRoute history.Route = "combined"

// twinConn applies each operation atomically to two copies of its key, which must give the same reply. It implements
// history.Conn.
type twinConn struct {
	*conn
	tags        []string
	usesScripts bool
}

// Do implements history.Conn.
func (c *twinConn) Do(ctx context.Context, ops []history.Op) []error {
	var commands []string
	for i := range ops {
		ops[i].Command = c.commandsFor(ops[i])
		ops[i].Version = history.NoVersion
		commands = append(commands, strings.Split(ops[i].Command, "; ")...)
	}
	errs := slices.Repeat([]error{c.send(strings.Join(commands, "\n"))}, len(ops))
	if errs[0] != nil {
		return errs
	}
	deadline, _ := ctx.Deadline()
	var lastStamp any
	for i := range ops {
		op := &ops[i]
		reply, err := c.receiveLast(1+strings.Count(op.Command, "; "), deadline)
		if err != nil {
			if !op.Kind.IsRead() && !strings.HasPrefix(err.Error(), "NOTAPPLIED") {
				err = &client.UnknownOutcomeError{Cause: err}
			}
			errs[i] = err
			continue
		}
		if results, ok := reply.([]any); ok {
			if reply = results[0]; reply != results[1] {
				op.Misfit = fmt.Sprint("the copies differ: ", results)
			}
			if len(results) > 2 {
				if results[3] == lastStamp {
					op.Route = combinedRoute
				}
				lastStamp = results[3]
			}
		}
		fillInReply(op, reply)
	}
	return errs
}

// receiveLast returns the last of the next n replies.
func (c *twinConn) receiveLast(n int, deadline time.Time) (reply any, err error) {
	for range n {
		if c.netConn == nil {
			return nil, fmt.Errorf("the connection to %v is broken", c)
		}
		reply, err = c.receive(time.Until(deadline))
	}
	return reply, err
}

// commandsFor returns a command on both copies, or a transaction. A transaction that writes also returns a stamp of the
// time at which it runs. Separate requests have different stamps, because a commit lies between them.
func (c *twinConn) commandsFor(op history.Op) string {
	forms := twinForms[op.Kind]
	form := forms.onString
	isScript := c.usesScripts && rand.IntN(4) > 0
	switch {
	case op.InHash:
		form = forms.onHash
	case op.HasOld:
		form = fmt.Sprint("SET $a $v IFEQ ", op.Old)
	case forms.onBoth != "" && !isScript && rand.IntN(2) == 0:
		form = forms.onBoth
	}
	if isScript {
		form = asTwinScript(form)
	} else if form != forms.onBoth {
		form += "; " + strings.ReplaceAll(form, "$a", "$b")
		if !op.Kind.IsRead() {
			form += "; SET $astamp 1 EX 600; PEXPIRETIME $astamp"
		}
		form = "MULTI; " + form + "; EXEC"
	}
	return strings.NewReplacer("$a", c.tags[0]+op.Key, "$b", c.tags[1]+op.Key, "$v", fmt.Sprint(op.Value)).Replace(form)
}

// asTwinScript turns a command on $a into a script that runs it on both copies. Every other call declares only the first.
func asTwinScript(form string) string {
	const source = `"local function run(key) return redis.call(ARGV[2], key, unpack(ARGV, 3)) end return {run(KEYS[1]), run(ARGV[1])}"`
	keys := []string{"1 $a", "2 $a $b"}[rand.IntN(2)]
	return strings.Join([]string{"EVAL", source, keys, "$b", strings.Replace(form, " $a", "", 1)}, " ")
}

// twinForms has the commands for each kind of operation. $a and $b stand for the copies, and $v for the value.
var twinForms = map[history.Kind]struct{ onString, onHash, onBoth string }{
	history.Get:    {"GET $a", "HGET $a f", "MGET $a $b"},
	history.Length: {"STRLEN $a", "HSTRLEN $a f", ""},
	history.Exists: {"EXISTS $a", "HEXISTS $a f", ""},
	history.Put:    {"SET $a $v", "HSET $a f $v", "MSET $a $v $b $v"},
	history.Delete: {"DEL $a", "HDEL $a f", "DEL $a $b"},
	history.Incr:   {"INCRBY $a $v", "HINCRBY $a f $v", ""},
	history.CAS:    {"SET $a $v NX", "HSETNX $a f $v", "MSETNX $a $v $b $v"},
}

func fillInReply(op *history.Op, reply any) {
	number, err := strconv.ParseInt(fmt.Sprint(reply), 10, 64)
	if err != nil && reply != nil && reply != "OK" {
		op.Misfit = fmt.Sprint("unexpected ", reply)
	}
	op.Result = number
	op.Present = reply != nil && reply != 0
}
