package shardkv

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Migration is the Migration service of a node: Server.Pull, and the operator's side of quarantines. If a move has changed a
// shard's data, the shard is in quarantine: requests for its keys fail until an operator decides.
type Migration struct {
	*Server
	// RecordServed adds the order of the caller in ctx to the cluster's events, once for each move. ServeShard needs it.
	RecordServed func(ctx context.Context, shard shardmap.ShardID, move uint64) error
}

// quarantinedImports returns the moves into the group whose shards are in quarantine.
func (g *group) quarantinedImports() (quarantined []machine.ImportStatus) {
	for _, x := range g.machine.currentMoves().Imports {
		if x.Record.Quarantined {
			quarantined = append(quarantined, x)
		}
	}
	return quarantined
}

// QuarantinedShards returns a line of advice for each shard in quarantine, in the groups that this node leads.
func (s Migration) QuarantinedShards() (lines []string) {
	for _, g := range s.movingGroups() {
		if !g.leads() {
			continue
		}
		for _, x := range g.quarantinedImports() {
			lines = append(lines, fmt.Sprintf("shard %d is in quarantine, and requests for its keys fail, because move %d has changed its data: "+
				"`flotilla shard serve %[1]d` serves it as it is, and deletes nothing; read its --help first", x.Shard, x.Record.Migration))
		}
	}
	return lines
}

// ServeShard ends the quarantine of a shard; see the Migration service.
func (s Migration) ServeShard(ctx context.Context, q *flotillav1.ServeShardRequest) (*flotillav1.ServeShardResponse, error) {
	switch shards := uint64(s.options.Shards()); {
	case shards == 0 || s.options.Pull == nil:
		return nil, grpcstatus.Error(codes.Unavailable, "the node does not belong to a cluster yet")
	case q.GetShard() >= shards:
		return nil, grpcstatus.Errorf(codes.InvalidArgument, "there is no shard %d", q.GetShard())
	}
	shard, move := shardmap.ShardID(q.GetShard()), q.GetServedMove()
	var err error
	if move == 0 {
		move, err = s.releaseAtOwner(ctx, shard)
	}
	if move != 0 {
		err = s.RecordServed(ctx, shard, move)
	}
	return new(flotillav1.ServeShardResponse), err
}

// releaseAtOwner has the leader of a shard's group end its quarantine. It returns PullResponse.ServedMove.
func (s Migration) releaseAtOwner(ctx context.Context, shard shardmap.ShardID) (move uint64, err error) {
	owner := uint64(s.owner(shard))
	release := &flotillav1.PullRequest{ClusterId: s.options.ClusterID(), Group: owner, Shard: uint64(shard), Want: flotillav1.PullRequest_WANT_RELEASE}
	answer := make(chan *flotillav1.PullResponse, 1)
	s.options.Pull(release, func(r *flotillav1.PullResponse) { answer <- r })
	switch r, err := await(ctx, s.Server, answer); {
	case err != nil:
		return 0, err
	case r.GetCode() == flotillav1.Code_INVALID:
		return 0, grpcstatus.Error(codes.FailedPrecondition, r.GetMessage())
	case r == nil || r.GetCode() != flotillav1.Code_OK:
		return 0, grpcstatus.Errorf(codes.Unavailable, "no leader of group %d has confirmed the order: try again", owner)
	default:
		return r.GetServedMove(), nil
	}
}

// release carries out WANT_RELEASE. The replica must have applied all committed entries.
func (p *pullRequest) release() {
	shard := shardmap.ShardID(p.GetShard())
	status, _ := p.group.machine.currentMoves().FindImport(shard)
	served := new(flotillav1.PullResponse)
	if status.Import.Unequal && !status.Import.Verified {
		// A repeated order names the move too, because the response to the first one may have been lost.
		served.ServedMove = uint64(status.Record.Migration)
	}
	switch {
	case status.Record.Quarantined:
		p.host.ProposeUrgent(p.group.id, machine.EncodeCommand(status.NewEntry(machine.MoveRelease)), func(res multiraft.Result) {
			if res.Err != nil {
				p.fail(res.Err)
				return
			}
			// The entry is refused only if the move has ended, and the quarantine with it.
			p.server.logger.Warn("an operator has ended the quarantine of a shard", "group", p.group.id, "shard", shard)
			p.done(served)
		})
	case p.group.machine.owned.serves(shard):
		p.done(served)
	default:
		message := fmt.Sprintf("group %d does not have shard %d: see flotilla status", p.group.id, shard)
		p.done(&flotillav1.PullResponse{Code: flotillav1.Code_INVALID, Message: message})
	}
}
