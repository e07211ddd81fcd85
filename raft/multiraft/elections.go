package multiraft

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
)

// Delays before a replica without a leader stands for election.
const (
	startGap     = 500 * time.Millisecond // between two ranks after a start, when all groups lack a leader
	failoverGap  = 150 * time.Millisecond // between two ranks after the leader's node has died
	electionBase = 250 * time.Millisecond // before the first rank, if another replica may already stand for election
)

// campaignPauseMax is the longest pause between two attempts of a campaign.
const campaignPauseMax = 4 * time.Second

// lonelyPace is the factor by which a replica's election timer slows down while no majority of its
// group is alive.
const lonelyPace = 8

// campaign is the host's plan to let a replica stand for election. The core's own election timer
// rests until the first attempt.
type campaign struct {
	wanted   bool
	base     time.Duration // delay before the first rank
	gap      time.Duration // delay between two ranks
	at       time.Time     // of the next attempt; zero: no majority has been alive yet
	attempts int
}

// PeerUp tells that a node is alive. If the node has restarted, PeerDown was called before.
func (h *Host) PeerUp(node raft.NodeID, _ uint64) {
	for _, w := range h.workers {
		w.inbox.call(func() { w.nodeUp(node) })
	}
	h.sends.startDue()
}

// PeerDown tells that a node is dead, or has restarted.
func (h *Host) PeerDown(node raft.NodeID) {
	for _, w := range h.workers {
		w.inbox.call(func() { w.nodeDown(node) })
	}
}

// nodeDown handles the death or restart of a node: the groups that it led have no leader.
func (w *worker) nodeDown(node raft.NodeID) {
	for _, r := range w.sorted() {
		w.noteChange(r) // a sleeping leader may have lost its quorum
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
		if _, member := r.memberOn(node); member && r.view.Role == raft.Leader && r.phase != frozen {
			r.core.Wake() // also if the group is just falling asleep, without waiting for that node
			r.idle = 0
			w.touch(r)
		}
	}
}

func (r *replica) leaderLost() {
	r.core.LeaderLost()
	r.standLater(0, failoverGap)
}

// standLater makes r stand for election when its rank's turn comes.
func (r *replica) standLater(base, gap time.Duration) {
	r.core.Wake()
	r.campaign = campaign{wanted: true, base: base, gap: gap}
}

// startCampaigns starts the campaigns that are due, beginning with those that have waited longest, until
// room further campaigns have started. A campaign in progress already counts, so it is repeated
// in any case; after several attempts it no longer counts, see hopefulAttempts.
func (w *worker) startCampaigns(due []*replica, room int) {
	slices.SortStableFunc(due, func(a, b *replica) int {
		return cmp.Or(a.campaign.at.Compare(b.campaign.at), cmp.Compare(a.key.Group, b.key.Group))
	})
	for _, r := range due {
		if !r.campaigning() {
			if room <= 0 {
				continue
			}
			room--
		}
		c := &r.campaign
		pause := backoff.Backoff{First: 100 * time.Millisecond, Most: campaignPauseMax}.Wait(c.attempts)
		c.attempts = min(c.attempts+1, 10)
		c.at = w.now.Add(pause + w.h.rand.duration(pause))
		w.h.stats.campaigns.Add(1)
		r.core.Campaign()
	}
}

// hopefulAttempts is the number of attempts after which a campaign no longer counts against
// CampaignsMax, because it may go on for ever.
const hopefulAttempts = 3

// campaigning reports whether a campaign that the host has started is in progress and may soon end.
// It is false without a live majority: the campaign then ends only when other nodes come back.
func (r *replica) campaigning() bool {
	role := r.core.Role()
	return (role == raft.Candidate || role == raft.PreCandidate) &&
		r.campaign.attempts > 0 && r.campaign.attempts <= hopefulAttempts && r.quorumAlive()
}

// timerRests reports whether the core's election timer must not advance, because the rank's turn has
// not come, or no replica could win.
func (r *replica) timerRests(now time.Time) bool {
	if r.view.Leader.Replica != 0 || r.spec.LeaseReads {
		return false
	}
	c := &r.campaign
	if !r.quorumAlive() {
		c.at = time.Time{}
		return r.ticks%lonelyPace != 0
	}
	return c.wanted && c.attempts == 0
}

// campaignDue reports whether r has to stand for election now.
func (r *replica) campaignDue(now time.Time) bool {
	c := &r.campaign
	if !c.wanted || !r.quorumAlive() {
		return false
	}
	if c.at.IsZero() {
		rank := r.rank()
		if rank < 0 { // it has no vote
			c.wanted = false
			return false
		}
		c.at = now.Add(c.base + time.Duration(rank)*c.gap + r.worker.h.rand.duration(c.gap/8))
	}
	return !now.Before(c.at)
}

// rank returns the replica's position among the live voters. The replica on the preferred node is
// first. The order of the others begins at a different voter in each group. It returns -1 if the
// replica is not a voter.
func (r *replica) rank() int {
	m := r.core.Membership()
	if !m.IsVoter(r.key.Replica) {
		return -1
	}
	self := r.worker.h.opts.Self
	if r.worker.h.SlowDisk() || r.core.Damage() != raft.Whole {
		return len(m.Voters) // after all others
	}
	rank, n := 0, len(m.Voters)
	if last := r.worker.h.opts.CampaignsLast; last != nil && last() {
		rank = n // Several such nodes keep their order, so that they do not split the vote.
	}
	if r.spec.Preferred == self {
		return rank
	}
	for i := range n {
		v := m.Voters[(int(r.key.Group)+i)%n]
		if v.Node == r.spec.Preferred && r.worker.h.alive(v.Node) {
			rank++ // the preferred node comes first, wherever it is in the list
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
	n := 0
	for _, v := range voters {
		if r.worker.h.alive(v.Node) {
			n++
		}
	}
	return n > len(voters)/2
}
