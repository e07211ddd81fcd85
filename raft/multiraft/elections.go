package multiraft

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
)

// The voters of a group without a leader campaign one after another, in the order of candidacy.rank.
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

// candidacy decides when a replica without a leader stands for election. Only the worker uses it: the goroutine that runs
// the replica's Raft logic (the core).
type candidacy struct {
	h    *Host
	core *raft.Raft
	key  raft.ReplicaKey
	// preferred is ReplicaSpec.Preferred.
	preferred raft.NodeID
	campaign  campaign
}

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
		r.candidacy.leaderLost()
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

func (c *candidacy) leaderLost() {
	c.core.LeaderLost()
	c.scheduleCampaign(0, failoverGap)
}

// leaderChanged is called when the replica's view of its leader, term or role has changed.
func (c *candidacy) leaderChanged(previous, current raft.ReplicaID) {
	if current != 0 {
		c.campaign = campaign{}
	} else if previous != 0 && !c.campaign.scheduled {
		c.scheduleCampaign(electionBase, failoverGap)
	}
}

// scheduleCampaign makes the replica campaign after a delay that depends on its rank.
func (c *candidacy) scheduleCampaign(base, gap time.Duration) {
	c.core.Wake()
	c.campaign = campaign{scheduled: true, base: base, gap: gap}
}

// startCampaigns starts the campaigns that are due, the most overdue first. The argument limit is the number of new
// campaigns that may start. Retrying a campaign in progress does not count against it, because the caller has already
// subtracted those campaigns; see also countedAttemptsMax.
func (w *worker) startCampaigns(due []*candidacy, limit int) {
	slices.SortStableFunc(due, func(a, b *candidacy) int {
		return cmp.Or(a.campaign.nextAttempt.Compare(b.campaign.nextAttempt), cmp.Compare(a.key.Group, b.key.Group))
	})
	for _, c := range due {
		if !c.campaigning() {
			if limit <= 0 {
				continue
			}
			limit--
		}
		c.attempt(w.now)
	}
}

// attempt stands for election, and schedules the next attempt.
func (c *candidacy) attempt(now time.Time) {
	pause := backoff.Backoff{First: 100 * time.Millisecond, Max: campaignPauseMax}.Delay(c.campaign.attempts)
	c.campaign.attempts = min(c.campaign.attempts+1, 10)
	c.campaign.nextAttempt = now.Add(pause + c.h.rand.duration(pause))
	c.h.stats.campaigns.Add(1)
	c.core.Campaign()
}

// countedAttemptsMax is the number of attempts after which a campaign no longer counts against
// CampaignsMax, because such a campaign may go on for ever.
const countedAttemptsMax = 3

// campaigning reports whether a campaign that the host has started is in progress and may soon end.
// It is false without a live majority: the campaign then ends only when other nodes come back.
func (c *candidacy) campaigning() bool {
	role := c.core.Role()
	return (role == raft.Candidate || role == raft.PreCandidate) &&
		c.campaign.attempts > 0 && c.campaign.attempts <= countedAttemptsMax && c.quorumAlive()
}

// electionTimerPaused reports whether the core of a replica without a leader must skip this tick. It skips all ticks
// until the first scheduled attempt. While no majority is alive, it gets only one in noQuorumSlowdown ticks. The
// argument ticks counts all ticks that the replica has received.
func (c *candidacy) electionTimerPaused(ticks int) bool {
	if !c.quorumAlive() {
		c.campaign.nextAttempt = time.Time{}
		return ticks%noQuorumSlowdown != 0
	}
	return c.campaign.scheduled && c.campaign.attempts == 0
}

// campaignDue reports whether the replica has to stand for election now.
func (c *candidacy) campaignDue(now time.Time) bool {
	if !c.campaign.scheduled || !c.quorumAlive() {
		return false
	}
	if c.campaign.nextAttempt.IsZero() {
		rank := c.rank()
		// A negative rank means that the replica is not a voter.
		if rank < 0 {
			c.campaign.scheduled = false
			return false
		}
		c.campaign.nextAttempt = now.Add(c.campaign.base + time.Duration(rank)*c.campaign.gap + c.h.rand.duration(c.campaign.gap/8))
	}
	return !now.Before(c.campaign.nextAttempt)
}

// rank returns the replica's position among the live voters. The replica on the preferred node is
// first. The order of the others begins at a different voter in each group. A replica ranks behind all of them if it
// is damaged, if its disk is slow, or if Options.CampaignsLast says so. The result is -1 if the replica is not a voter.
func (c *candidacy) rank() int {
	m := c.core.Membership()
	if !m.IsVoter(c.key.Replica) {
		return -1
	}
	self := c.h.opts.Self
	if c.h.SlowDisk() || c.core.Damage() != raft.Whole {
		// Campaign after all other voters.
		return len(m.Voters)
	}
	rank, n := 0, len(m.Voters)
	if campaignsLast := c.h.opts.CampaignsLast; campaignsLast != nil && campaignsLast() {
		// Add an offset to the usual rank. If all nodes that campaign last had the same rank, they would split the
		// vote.
		rank = n
	}
	if c.preferred == self {
		return rank
	}
	for i := range n {
		v := m.Voters[(int(c.key.Group)+i)%n]
		if v.Node == c.preferred && c.h.alive(v.Node) {
			// The preferred node comes first, wherever it is in the list.
			rank++
		}
	}
	for i := range n {
		v := m.Voters[(int(c.key.Group)+i)%n]
		if v.Replica == c.key.Replica {
			break
		}
		if v.Node != c.preferred && c.h.alive(v.Node) {
			rank++
		}
	}
	return rank
}

// quorumAlive reports whether a majority of the voters is on live nodes.
func (c *candidacy) quorumAlive() bool {
	m := c.core.Membership()
	return c.majorityAlive(m.Voters) && (len(m.Outgoing) == 0 || c.majorityAlive(m.Outgoing))
}

func (c *candidacy) majorityAlive(voters []raft.Member) bool {
	aliveCount := 0
	for _, v := range voters {
		if c.h.alive(v.Node) {
			aliveCount++
		}
	}
	return aliveCount > len(voters)/2
}
