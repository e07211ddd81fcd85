package multiraft

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
)

// The voters of a group without a leader campaign one after another, in the order of replica.rank.
const (
	// startGap is the delay between consecutive ranks after a start, when all groups lack a leader.
	startGap = 500 * time.Millisecond
	// failoverGap is the delay between consecutive ranks after a leader has been lost.
	failoverGap = 150 * time.Millisecond
	// electionBase delays the first rank if another replica may already be campaigning.
	electionBase = 250 * time.Millisecond
)

// campaignPauseMax is the longest pause between two attempts of a campaign.
const campaignPauseMax = 4 * time.Second

// noQuorumSlowdown is the factor by which a replica's election timer slows down while no majority of its
// group is alive.
const noQuorumSlowdown = 8

// campaign is the host's schedule for a replica's election attempts. The core's own election timer is paused until the
// first attempt.
type campaign struct {
	scheduled bool
	// The first attempt is delayed by base + rank*gap.
	base time.Duration
	gap  time.Duration
	// nextAttempt is the time of the next attempt. It is zero until a majority of the group is alive.
	nextAttempt time.Time
	attempts    int
}

// PeerUp reports that a node is alive. If the node has restarted, PeerDown is called first.
func (h *Host) PeerUp(node raft.NodeID, _ uint64) {
	for _, w := range h.workers {
		w.inbox.call(func() { w.nodeUp(node) })
	}
	h.snapshotSender.startDue()
}

// PeerDown reports that a node is dead or has restarted.
func (h *Host) PeerDown(node raft.NodeID) {
	for _, w := range h.workers {
		w.inbox.call(func() { w.nodeDown(node) })
	}
}

// nodeDown handles the death or restart of a node: the groups that it led have no leader.
func (w *worker) nodeDown(node raft.NodeID) {
	for _, r := range w.sorted() {
		// A sleeping leader may have lost its quorum, which Changes must report.
		w.noteChange(r)
		if r.phase == frozen || r.view.Leader.Node != node || r.view.Role == raft.Leader {
			continue
		}
		r.leaderLost()
		w.touch(r)
	}
}

// nodeUp handles the return of a node. Leaders with a member there wake up, because the member may
// lag, or may have restarted and know no leader. They fall asleep again when the member has caught
// up. Proposals that wait for the node's clock can go on.
func (w *worker) nodeUp(node raft.NodeID) {
	for _, r := range w.sorted() {
		if len(r.queuedProposals) > 0 {
			w.touch(r)
		}
		if _, isMember := r.memberOn(node); isMember && r.view.Role == raft.Leader && r.phase != frozen {
			// This also stops a group that is in the middle of falling asleep without that node.
			r.core.Wake()
			r.idleTicks = 0
			w.touch(r)
		}
	}
}

func (r *replica) leaderLost() {
	r.core.LeaderLost()
	r.scheduleCampaign(0, failoverGap)
}

// scheduleCampaign makes r campaign after a delay that depends on its rank.
func (r *replica) scheduleCampaign(base, gap time.Duration) {
	r.core.Wake()
	r.campaign = campaign{scheduled: true, base: base, gap: gap}
}

// startCampaigns starts the campaigns that are due, the most overdue first. The argument limit is the number of new
// campaigns that may start. Retrying a campaign in progress does not count against it, because the caller has already
// subtracted those campaigns; see also countedAttemptsMax.
func (w *worker) startCampaigns(due []*replica, limit int) {
	slices.SortStableFunc(due, func(a, b *replica) int {
		return cmp.Or(a.campaign.nextAttempt.Compare(b.campaign.nextAttempt), cmp.Compare(a.key.Group, b.key.Group))
	})
	for _, r := range due {
		if !r.campaigning() {
			if limit <= 0 {
				continue
			}
			limit--
		}
		c := &r.campaign
		pause := backoff.Backoff{First: 100 * time.Millisecond, Max: campaignPauseMax}.Delay(c.attempts)
		c.attempts = min(c.attempts+1, 10)
		c.nextAttempt = w.now.Add(pause + w.h.rand.duration(pause))
		w.h.stats.campaigns.Add(1)
		r.core.Campaign()
	}
}

// countedAttemptsMax is the number of attempts after which a campaign no longer counts against
// CampaignsMax, because such a campaign may go on for ever.
const countedAttemptsMax = 3

// campaigning reports whether a campaign that the host has started is in progress and may soon end.
// It is false without a live majority: the campaign then ends only when other nodes come back.
func (r *replica) campaigning() bool {
	role := r.core.Role()
	return (role == raft.Candidate || role == raft.PreCandidate) &&
		r.campaign.attempts > 0 && r.campaign.attempts <= countedAttemptsMax && r.quorumAlive()
}

// electionTimerPaused reports whether the core of a replica without a leader must skip this tick. It skips all ticks
// until the first scheduled attempt. While no majority is alive, it gets only one in noQuorumSlowdown ticks. A group
// with leases skips none.
func (r *replica) electionTimerPaused(now time.Time) bool {
	if r.view.Leader.Replica != 0 || r.spec.LeaseReads {
		return false
	}
	c := &r.campaign
	if !r.quorumAlive() {
		c.nextAttempt = time.Time{}
		return r.ticks%noQuorumSlowdown != 0
	}
	return c.scheduled && c.attempts == 0
}

// campaignDue reports whether r has to stand for election now.
func (r *replica) campaignDue(now time.Time) bool {
	c := &r.campaign
	if !c.scheduled || !r.quorumAlive() {
		return false
	}
	if c.nextAttempt.IsZero() {
		rank := r.rank()
		// A negative rank means that the replica is not a voter.
		if rank < 0 {
			c.scheduled = false
			return false
		}
		c.nextAttempt = now.Add(c.base + time.Duration(rank)*c.gap + r.worker.h.rand.duration(c.gap/8))
	}
	return !now.Before(c.nextAttempt)
}

// rank returns the replica's position among the live voters. The replica on the preferred node is
// first. The order of the others begins at a different voter in each group. A replica ranks behind all of them if it
// is damaged, if its disk is slow, or if Options.CampaignsLast says so. The result is -1 if the replica is not a voter.
func (r *replica) rank() int {
	m := r.core.Membership()
	if !m.IsVoter(r.key.Replica) {
		return -1
	}
	self := r.worker.h.opts.Self
	if r.worker.h.SlowDisk() || r.core.Damage() != raft.Whole {
		// Campaign after all other voters.
		return len(m.Voters)
	}
	rank, n := 0, len(m.Voters)
	if campaignsLast := r.worker.h.opts.CampaignsLast; campaignsLast != nil && campaignsLast() {
		// Add an offset to the usual rank. If all nodes that campaign last had the same rank, they would split the
		// vote.
		rank = n
	}
	if r.spec.Preferred == self {
		return rank
	}
	for i := range n {
		v := m.Voters[(int(r.key.Group)+i)%n]
		if v.Node == r.spec.Preferred && r.worker.h.alive(v.Node) {
			// The preferred node comes first, wherever it is in the list.
			rank++
		}
	}
	for i := range n {
		v := m.Voters[(int(r.key.Group)+i)%n]
		if v.Replica == r.key.Replica {
			break
		}
		if v.Node != r.spec.Preferred && r.worker.h.alive(v.Node) {
			rank++
		}
	}
	return rank
}

// quorumAlive reports whether a majority of the voters is on live nodes.
func (r *replica) quorumAlive() bool {
	m := r.core.Membership()
	return r.majorityAlive(m.Voters) && (len(m.Outgoing) == 0 || r.majorityAlive(m.Outgoing))
}

func (r *replica) majorityAlive(voters []raft.Member) bool {
	aliveCount := 0
	for _, v := range voters {
		if r.worker.h.alive(v.Node) {
			aliveCount++
		}
	}
	return aliveCount > len(voters)/2
}
