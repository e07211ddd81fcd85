package multiraft

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Clock returns the lower median of the clocks of this node and its live peers, in Unix milliseconds.
func (h *Host) Clock() int64 { return lowerMedian(h.opts.Transport.Clocks()) }

// groupClock returns the lower median of the clocks of a group's voters, in Unix milliseconds. A minority of fast
// clocks cannot move it forward. It returns false if fewer than a quorum of the clocks are known, because a single
// wrong clock could then be the median. Without a quorum nothing can be committed anyway.
func (h *Host) groupClock(voters []raft.NodeID) (ms int64, known bool) {
	clocks := make([]int64, 0, 8)
	for _, node := range voters {
		if node == h.opts.Self {
			clocks = append(clocks, h.opts.Wall())
		} else if ms, ok := h.opts.Transport.Clock(node); ok {
			clocks = append(clocks, ms)
		}
	}
	if len(clocks) <= len(voters)/2 {
		return 0, false
	}
	return lowerMedian(clocks), true
}

// GroupClock returns the lower median of the clocks of a group's voters, in Unix milliseconds. An entry proposed now
// would get this timestamp. It returns 0 if too few clocks are known, so that no key appears to have expired.
func (h *Host) GroupClock(g raft.GroupID) int64 {
	r, ok := h.find(g)
	if !ok {
		return 0
	}
	ms, _ := h.groupClock(*r.voters.Load())
	return ms
}

// lowerMedian returns the lower median of at least one clock. It sorts the slice.
func lowerMedian(clocks []int64) int64 {
	slices.Sort(clocks)
	return clocks[(len(clocks)-1)/2]
}
