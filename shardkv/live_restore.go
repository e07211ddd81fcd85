package shardkv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/keys/presence"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

const (
	// lookupCost is the work of finding one record in the store, apart from its bytes.
	lookupCost pace.Cost = 1 << 10
	// descriptionBytesMax limits the text for the event of a restore.
	descriptionBytesMax = 512
)

// liveRestore is a node's LiveRestore service, which brings keys of a backup back into a group that is serving clients. It
// never changes a key that exists, and delays its responses so that clients are not slowed down.
type liveRestore struct {
	flotillav1.UnimplementedLiveRestoreServer
	backups *backups
}

// FindKeys implements flotillav1.LiveRestoreServer.
func (l *liveRestore) FindKeys(ctx context.Context, q *flotillav1.FindKeysRequest) (*flotillav1.FindKeysResponse, error) {
	if n := len(q.GetNames()); n == 0 || n > limits.EntryOpsMax {
		return nil, grpcstatus.Errorf(codes.InvalidArgument, "%d names: there must be 1 to %d", n, limits.EntryOpsMax)
	}
	r := new(flotillav1.FindKeysResponse)
	bytesRead := 0
	refusal, err := l.backups.read(ctx, q.GetClusterId(), q.GetGroup(), func(g *group) (isServed bool, err error) {
		r.Exists, bytesRead, isServed, err = machine.FindKeys(g.replica, shardmap.ShardID(q.GetShard()), q.GetNames())
		return isServed, err
	})
	switch {
	case err != nil:
		return nil, err
	case refusal != nil:
		return &flotillav1.FindKeysResponse{Code: refusal.GetCode(), Message: refusal.GetMessage()}, nil
	}
	return r, l.spend(ctx, pace.Cost(len(r.Exists))*lookupCost+pace.Cost(bytesRead))
}

// InsertKeys implements flotillav1.LiveRestoreServer.
func (l *liveRestore) InsertKeys(ctx context.Context, q *flotillav1.InsertKeysRequest) (*flotillav1.InsertKeysResponse, error) {
	server := l.backups.server
	_, g, err := l.backups.replica(q.GetClusterId(), q.GetGroup())
	if err != nil {
		return nil, err
	}
	c, err := insertCommand(q, server.options.sharding())
	if err != nil {
		return nil, grpcstatus.Error(codes.InvalidArgument, err.Error())
	}
	// Drop the keys of locks and workers, as backups.Load does. They are reported as EXISTS, for lack of a better outcome.
	isDropped := make([]bool, len(c.Parts))
	var kept []machine.InsertPart
	for i, p := range c.Parts {
		if isDropped[i] = presence.Is(p.Name, q.Parts[i].GetKey().GetExpireAt()); !isDropped[i] {
			kept = append(kept, p)
		}
	}
	c.Parts = kept
	answer := make(chan *flotillav1.InsertKeysResponse, 1)
	host := server.host.Load()
	host.Propose(g.id, machine.EncodeCommand(c), func(r multiraft.Result) { answer <- insertResponse(g, r, isDropped) })
	r, err := await(ctx, server, answer)
	if err != nil || r.GetCode() != flotillav1.Code_OK || server.options.Pacer == nil {
		return r, err
	}
	// The wait follows the work, so that a node does not charge for a request that it only turns away.
	return r, l.spend(ctx, pace.Cost(c.RecordCount())*lookupCost+pace.Write(c.DataBytes()), server.options.OtherNodes(g.id)...)
}

// spend holds a response back until the pace of background work allows the next request.
func (l *liveRestore) spend(ctx context.Context, cost pace.Cost, followers ...raft.NodeID) error {
	return grpcstatus.FromContextError(l.backups.server.options.Pacer.Spend(ctx, pace.NotACopy, cost, followers...)).Err()
}

// insertResponse returns a result for each part of a request. isDropped marks the parts that the command has not had.
func insertResponse(g *group, r multiraft.Result, isDropped []bool) *flotillav1.InsertKeysResponse {
	if r.Err != nil {
		failure := g.failure(r.Err)
		return &flotillav1.InsertKeysResponse{Code: failure.GetCode(), Message: failure.GetMessage()}
	}
	a := r.Value.(*machine.Answer)
	response := &flotillav1.InsertKeysResponse{Code: flotillav1.Code(a.Refused), Message: a.Message}
	if a.Refused != machine.CodeOK {
		return response
	}
	results := a.Inserted
	for _, dropped := range isDropped {
		result := machine.InsertResult{Outcome: machine.InsertExists}
		if !dropped {
			result, results = results[0], results[1:]
		}
		response.Results = append(response.Results,
			&flotillav1.InsertResult{Outcome: flotillav1.InsertResult_Outcome(result.Outcome), Stage: result.Stage})
	}
	return response
}

// insertCommand validates a request, and converts it to a command.
func insertCommand(q *flotillav1.InsertKeysRequest, sharding shardmap.Sharding) (*machine.Insert, error) {
	if text := q.GetDescription(); len(text) > descriptionBytesMax || strings.ContainsFunc(text, unicode.IsControl) {
		return nil, fmt.Errorf("want a description of one line, with up to %d bytes", descriptionBytesMax)
	}
	c := &machine.Insert{Shard: shardmap.ShardID(q.GetShard())}
	for _, p := range q.GetParts() {
		part, err := insertPart(p)
		if err == nil && (sharding.Shards == 0 || sharding.Shard(part.Name) != c.Shard) {
			err = fmt.Errorf("it does not belong to shard %d", c.Shard)
		}
		if err != nil {
			return nil, fmt.Errorf("record %q: %w", requests.ShortenKey(p.GetKey().GetName()), err)
		}
		c.Parts = append(c.Parts, part)
	}
	if n, size := c.RecordCount(), c.DataBytes(); n == 0 || n > limits.EntryOpsMax || size > limits.EntryDataBytesMax {
		return nil, fmt.Errorf("%d records with %d bytes: there must be 1 to %d, with up to %d bytes", n, size, limits.EntryOpsMax, limits.EntryDataBytesMax)
	}
	return c, nil
}

func insertPart(p *flotillav1.InsertPart) (machine.InsertPart, error) {
	key := p.GetKey()
	part := machine.InsertPart{Name: key.GetName(), Stage: p.GetStage(), PreviousPage: p.GetPreviousPage()}
	highestType := key.GetType()
	if p.GetLast() {
		part.Root = &machine.Record{Type: byte(key.GetType()), Value: key.GetValue(), Expires: key.GetExpireAt()}
	}
	for _, page := range p.GetPages() {
		highestType = max(highestType, page.GetType())
		part.Pages = append(part.Pages, machine.InsertPage{Number: page.GetNumber(), Type: byte(page.GetType()), Value: page.GetValue()})
	}
	if highestType > 0xff || key.GetDeleted() {
		return part, errors.New("it is deleted, or has an unknown type")
	}
	return part, part.Check()
}
