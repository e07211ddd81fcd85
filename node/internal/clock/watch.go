package clock

import (
	"context"
	"log/slog"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Peers is the part of transport.Transport that knows the clocks of the nodes.
type Peers interface {
	Peers() []transport.PeerStatus
	Clock(raft.NodeID) (unixMs int64, ok bool)
}

// Watch compares this node's clock with those of the other nodes.
type Watch struct {
	wall   *Wall
	self   func() raft.NodeID
	peers  Peers
	logger *slog.Logger
}

// NewWatch returns a watch of the clock wall. self returns the node's ID, or 0 before the node has an identity.
func NewWatch(wall *Wall, self func() raft.NodeID, peers Peers, logger *slog.Logger) *Watch {
	return &Watch{wall: wall, self: self, peers: peers, logger: logger}
}

// Warnings returns a warning if this node's clock is wrong. If it is unclear which
// clocks are wrong, only the node with the lowest ID warns.
func (w *Watch) Warnings(names phrase.Names) []string {
	if jump := w.wall.jump(); jump != 0 {
		return []string{jumpWarning(jump)}
	}
	self, readings := w.clockReadings()
	if warning := clockWarning(self, readings, names); warning != "" {
		return []string{warning}
	}
	return nil
}

// clockReadings returns the readings of the nodes that are up, beginning with this one. Before the
// node has an identity, there are none.
func (w *Watch) clockReadings() (self raft.NodeID, readings []clockReading) {
	self = w.self()
	if self == 0 {
		return 0, nil
	}
	readings = append(readings, clockReading{node: self})
	for _, p := range w.peers.Peers() {
		peerMillis, isUp := w.peers.Clock(p.Node)
		ownMillis, hasStarted := w.peers.Clock(self)
		if isUp && hasStarted {
			readings = append(readings, clockReading{p.Node, time.Duration(peerMillis-ownMillis) * time.Millisecond, max(p.RTT, 0)})
		}
	}
	return self, readings
}

// Run compares the clocks of the nodes until ctx is done, and logs when one becomes wrong
// or right.
func (w *Watch) Run(ctx context.Context) {
	logged, jump := newLoggedClocks(), time.Duration(0)
	ticker := tick.New(clockEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-ctx.Done():
			return
		}
		self, readings := w.clockReadings()
		jump = w.followJump(jump, readings)
		wrong := compareClocks(readings)
		for _, node := range logged.update(readings, wrong) {
			offset, differs := wrong[node]
			w.logClock(node, node == self, differs, offset)
		}
	}
}

func (w *Watch) logClock(node raft.NodeID, isSelf, differs bool, offset time.Duration) {
	switch {
	case node == 0 && differs:
		w.logger.Warn("the nodes' clocks differ, and no majority shows which are wrong: check the time services of all nodes", "by", roundedText(offset))
	case node == 0:
		w.logger.Info("most of the nodes' clocks agree again")
	case !differs:
		w.logger.Info("a node's clock agrees with the other nodes again", "of", node)
	case isSelf:
		w.logger.Warn("this node's clock differs from the other nodes: check its time service", "ahead", roundedText(offset))
	default:
		w.logger.Warn("a node's clock differs from the other nodes: check its time service", "of", node, "ahead", roundedText(offset))
	}
}

// followJump handles a jump of this node's clock. It logs when the node stops trusting its clock, and when it trusts
// it again. It returns how far the machine's clock is ahead of the time that the node uses, or 0. lastJump is the
// result of the previous call, and readings is the result of clockReadings.
func (w *Watch) followJump(lastJump time.Duration, readings []clockReading) (jump time.Duration) {
	jump = w.wall.jump()
	if confirmsJump(jump, readings) {
		w.wall.accept()
		jump = 0
	}
	switch {
	case jump != 0 && lastJump == 0:
		w.logger.Warn("this node's clock has jumped ahead: check its time service. The node continues with the earlier time, unless the new one lasts", "by", roundedText(jump), "for", clockTrustAfter)
	case jump == 0 && lastJump != 0:
		w.logger.Info("this node goes by its clock again")
	}
	return jump
}

// Offsets returns by how much the clock of each node that is up is ahead of the median.
func (w *Watch) Offsets() map[raft.NodeID]time.Duration {
	_, readings := w.clockReadings()
	if len(readings) == 0 {
		return nil
	}
	low, _ := medians(readings)
	readings[0].offset += w.wall.jump() // Other nodes see a jump only if it lasts.
	offsets := make(map[raft.NodeID]time.Duration, len(readings))
	for _, r := range readings {
		offsets[r.node] = r.offset - low
	}
	return offsets
}
