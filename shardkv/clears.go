package shardkv

import (
	"iter"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
)

// A clear deletes a range of keys, as FLUSHDB does. This file adds it to the audit trail, with its user and a time to which
// a backup can be restored to undo it. Each log entry has a hybrid logical timestamp, its moment. The group's moment is
// raised past the recorded time before the keys are deleted, so a restore to that time still has them.
//
// Which function records a clear depends on how it arrives (package clearlog lists the cases outside this file):
//   - recordClearOps: as an operation of a write that is sent directly to a group.
//   - runForwarded: as an operation of a request that names no group, which this node forwards to the groups.
//   - recordCleared: as a command inside a Redis script or MULTI (a program), which the group's leader runs.

// recordClearOps is called before a write is proposed. It records the write's clears if they come straight from a client.
// In any case it raises the group's moment past their time.
func (c *call) recordClearOps(q *flotillav1.Request) {
	recorder, g := clearlog.RecorderOf(c.server.options.Clears), c.group
	if recorder == nil {
		return
	}
	for op := range clearOpsOf(q) {
		moment := g.clampMoment(q.GetMoment())
		if c.origin.isClient() { // Otherwise the sender has recorded the clear, and has chosen the moment.
			before := recorder.TimeBefore(max(moment, g.machine.moment.Load()), op.BeganMs)
			recorder.Record(clears.Clear{Source: c.sourceOf(clears.StoredRange(op.Prefix, op.Start, op.End)), ID: op.BeganMs, Before: before})
			moment = before + 1
		}
		g.raiseMoment(moment)
	}
}

// runForwarded calls run, which forwards the request, and records the request's clears unless it is refused as invalid. It
// also names the caller in each Redis command, because only the leader that runs a command learns whether it is a clear.
func (c *call) runForwarded(q *flotillav1.Request, run func() *flotillav1.Response) *flotillav1.Response {
	if !c.origin.isClient() {
		return run()
	}
	for _, op := range q.Ops {
		if command := op.GetRun(); command != nil {
			command.Sender, command.SenderHost = strings.ToValidUTF8(c.caller.Name(), "?"), access.HostOf(c.caller)
		}
	}
	var sources []clears.Source
	for op := range clearOpsOf(q) {
		sources = append(sources, c.sourceOf(clears.StoredRange(op.Prefix, op.Start, op.End)))
	}
	if len(sources) == 0 {
		return run()
	}
	recorder := clearlog.RecorderOf(c.server.options.Clears)
	before := recorder.Begin()
	r := run()
	if r.Code != flotillav1.Code_INVALID {
		for _, source := range sources {
			recorder.RecordWhole(source, before)
		}
	}
	return r
}

// recordCleared records the ranges that the call's program is about to delete, and makes its commit get a later moment.
func (c *call) recordCleared(cleared []clears.Source) {
	s, g := c.server, c.group
	recorder := clearlog.RecorderOf(s.options.Clears)
	if recorder == nil || c.hasRecordedClears {
		return
	}
	c.hasRecordedClears = true
	before := recorder.TimeBefore(max(g.machine.moment.Load(), s.latestMoment.Load()), 0 /* began */)
	s.recordMoment(before + 1) // The program may commit in other groups.
	g.raiseMoment(before + 1)
	for _, source := range cleared {
		if c.origin.isClient() {
			source = c.sourceOf(source.Range)
		}
		recorder.RecordWhole(source, before)
	}
}

// sourceOf names the client of the call as the source of a clear.
func (c *call) sourceOf(r clears.Range) clears.Source {
	return clears.Source{User: c.caller.Name(), Host: access.HostOf(c.caller), Range: r}
}

func clearOpsOf(q *flotillav1.Request) iter.Seq[*flotillav1.Clear] {
	return func(yield func(*flotillav1.Clear) bool) {
		for _, ops := range [...][]*flotillav1.Op{q.Ops, q.Otherwise} {
			for _, op := range ops {
				if op.GetClear() != nil && !yield(op.GetClear()) {
					return
				}
			}
		}
	}
}
