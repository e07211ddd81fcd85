package pull

import (
	"context"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// ballotTimeout limits how long a vote waits for a voter. The vote is part of a request that has pullTimeout.
const ballotTimeout = pullTimeout / 2

// AskVoters implements shardkv.Options.AskVoters. It does not wait for voters whose nodes are known to be down.
func (p *Puller) AskVoters(q *flotillav1.PullRequest, done func([]*flotillav1.PullResponse)) {
	p.options.Go(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, ballotTimeout)
		defer cancel()
		var status multiraft.GroupStatus
		if host := p.options.Host(); host != nil {
			status, _ = host.Status(raft.GroupID(q.GetGroup()))
		}
		responses := make([]*flotillav1.PullResponse, len(status.Membership.Voters))
		var calls sync.WaitGroup
		for i, voter := range status.Membership.Voters {
			isDown := func(m multiraft.MemberStatus) bool { return m.Member == voter && !m.Alive }
			if voter.Replica != status.Key.Replica && slices.ContainsFunc(status.Members, isDown) {
				continue
			}
			request := proto.CloneOf(q)
			request.Replica = uint64(voter.Replica)
			calls.Go(func() {
				responses[i], _ = p.askOne(ctx, voter.Node, request) // A voter that fails has no response.
			})
		}
		calls.Wait()
		done(responses)
	})
}
