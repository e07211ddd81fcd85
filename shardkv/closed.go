package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A group is closed while a restore, an import, a standby or a freeze keeps clients out. It then refuses their writes and,
// except during an import, their reads. A machine.ClosedState says why. Its Name is empty if the group is open.

// refuseClosed returns a refusal if the group is closed to the request, and otherwise nil.
// This is only an early check: the state machine checks log entries again, and answerReads
// checks reads.
func refuseClosed(closed *machine.ClosedState, r *requests.Request) *machine.Answer {
	switch {
	case closed.Name == "":
		return nil
	case r.Program.MayChange():
		return closed.RefuseWrite(r.Program.Session)
	case r.MayChange():
		return closed.Refuse(r.Command())
	}
	return closed.RefuseRead()
}

// refuseClosedWatch returns the refusal of a watch if the group is closed to reads, and otherwise nil.
func (g *group) refuseClosedWatch() *flotillav1.WatchResponse {
	if refusal := g.machine.closedState().RefuseRead(); refusal != nil {
		return &flotillav1.WatchResponse{Code: flotillav1.Code_UNAVAILABLE, Message: refusal.Message}
	}
	return nil
}

// clockLimitingHost is a Host that keeps the clock of a closed group from passing the limit that its machine.ClosedState
// sets; see machine.ClosedState.CapTime.
type clockLimitingHost struct {
	Host
	server *Server
}

// GroupClock implements Host.
func (h clockLimitingHost) GroupClock(id raft.GroupID) int64 {
	clock := h.Host.GroupClock(id)
	if g := h.server.group(id); g != nil {
		return g.machine.closedState().CapTime(clock)
	}
	return clock
}

// Closure returns why a group is closed, according to this node's replica. It returns nil if the group is open, or not on
// this node.
func (s *Server) Closure(id raft.GroupID) *flotillav1.Closure {
	g := s.group(id)
	if g == nil {
		return nil
	}
	c := g.machine.closedState()
	if c.Name == "" {
		return nil
	}
	return &flotillav1.Closure{
		Reason: flotillav1.Closure_Reason(c.Reason), Name: c.Name, Until: c.Until, Round: c.Round,
		Reached: c.CompleteUntil, Reported: c.LastHoldTime,
		Source: c.Standby.Source, Cut: c.Standby.CoveredUntil, Rewriting: c.Standby.ClearedRound != 0, Finishing: c.Standby.Finishing,
	}
}

// Origin returns the name of the restore, import or standby that last filled a group. For a
// standby it also returns the location of the source that the standby copied. Both are "" if there was none, or
// if this node cannot tell.
func (s *Server) Origin(id raft.GroupID) (name, location string) {
	g := s.group(id)
	if g == nil {
		return "", ""
	}
	view, err := g.replica.View()
	if err != nil {
		return "", ""
	}
	defer view.Close()
	state, err := machine.ReadGroup(view)
	if err != nil {
		return "", ""
	}
	return state.RestoredBackup, state.FollowedArchive
}
