package shardkv

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Host is the part of *multiraft.Host that the server uses.
type Host interface {
	Propose(g raft.GroupID, command []byte, done func(multiraft.Result))
	ProposeUrgent(g raft.GroupID, command []byte, done func(multiraft.Result))
	ReadIndex(g raft.GroupID, opt multiraft.ReadOptions, done func(raft.Index, error))
	Leader(g raft.GroupID) (leader raft.Member, term raft.Term, ok bool)
	GroupClock(g raft.GroupID) int64
}

// WithSpaceCheck returns a host that checks for disk space. It refuses writes that add data if the function whyFull returns a
// reason. They are refused before they enter the log, because an entry in the log must be applied. Deletes, renewals,
// the groups' own entries, and transactions that have locked their keys continue. whyFull is called for each write and
// must not block.
func WithSpaceCheck(host Host, whyFull func(raft.GroupID) (why string)) Host {
	return spaceCheckingHost{Host: host, whyFull: whyFull}
}

type spaceCheckingHost struct {
	Host
	whyFull func(raft.GroupID) string
}

// Propose implements Host.
func (h spaceCheckingHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if why := h.whyFull(g); why != "" && addsAnyData(encoded) {
		done(multiraft.Result{Value: noSpace(why)})
		return
	}
	h.Host.Propose(g, encoded, done)
}

// noSpace refuses a write for lack of disk space. It uses the code INVALID, because clients do not retry
// after that.
func noSpace(why string) *machine.Answer {
	return &machine.Answer{Refused: machine.CodeInvalid, Message: why, NoSpace: true}
}

// addsAnyData reports whether a command may add data.
func addsAnyData(encoded []byte) bool {
	c, err := machine.DecodeCommand(encoded, nil)
	if err != nil {
		return false // The host will refuse the command.
	}
	addsData := func(o machine.Op) bool { return o.AddsData() }
	partAdds := func(p machine.TxnPart) bool {
		return slices.ContainsFunc(p.Ops, addsData) || slices.ContainsFunc(p.Otherwise, addsData)
	}
	switch c := c.(type) {
	case *machine.Piece:
		return c.AddsData
	case *machine.Write:
		return slices.ContainsFunc(c.Ops, addsData) || slices.ContainsFunc(c.Otherwise, addsData)
	case *machine.Frame:
		return c.AddsData()
	case *machine.Load:
		return slices.ContainsFunc(c.Ops, addsData)
	case *machine.Insert:
		return true
	case *machine.Prepare:
		return slices.ContainsFunc(c.Parts, partAdds)
	case *machine.Decide:
		return slices.ContainsFunc(c.Parts, partAdds)
	case *machine.ProgramBatch:
		return slices.ContainsFunc(c.Parts, partAdds)
	}
	return false
}
