package sim

import (
	"slices"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// ballotCarrier carries the votes that a node holds as the leader of a move's source.
type ballotCarrier struct{ n *node }

// askVoters sends a request of a vote to each voter of a group that has a replica on this node.
func (c ballotCarrier) askVoters(q *flotillav1.PullRequest, done func([]*flotillav1.PullResponse)) {
	n := c.n
	// Use a new event, because the caller may be a callback of the host.
	n.schedule(0, func() {
		status, _ := n.host.Status(raft.GroupID(q.GetGroup()))
		responses := make([]*flotillav1.PullResponse, len(status.Membership.Voters))
		isOver := false
		finish := func() {
			if !isOver {
				isOver = true
				done(slices.Clone(responses))
				n.runUntilIdle()
			}
		}
		n.schedule(askTimeout/2, finish)
		for i, member := range status.Membership.Voters {
			request := proto.CloneOf(q)
			request.Replica = uint64(member.Replica)
			c.askVoter(n.w.find(member.Node), request, func(r *flotillav1.PullResponse) {
				responses[i] = r
				if !slices.Contains(responses, nil) {
					finish()
				}
			})
		}
	})
}

// askVoter calls done with each copy of the voter's response that arrives. The voter may be nil.
func (c ballotCarrier) askVoter(voter *node, q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	n := c.n
	if voter == nil {
		return
	}
	proc := n.process
	n.send(voter, func() {
		if voter.host == nil {
			return
		}
		voter.kv.PullDirectly(q, func(r *flotillav1.PullResponse) {
			n.w.note("ballot", voter.num, q.GetShard(), q.GetIndex(), r.GetBallot().GetKind().String)
			if n.w.onBallot != nil {
				n.w.onBallot(voter, r.GetBallot())
			}
			if voter.up() {
				voter.send(n, func() {
					if n.process == proc {
						done(r)
					}
				})
			}
		})
	})
}
