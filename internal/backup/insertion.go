package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

const (
	// insertRecordsMax limits the keys and pages of a request. Clients wait while a group applies it.
	insertRecordsMax = 1024
	// insertTimeout is the first timeout of a request. It allows for the time that a node holds the response back.
	insertTimeout = 3 * CallTimeout
	// stagingsMax limits the attempts to send one large value. A bulk deletion that covers its key makes it start over.
	stagingsMax = 8
)

// insertion restores the missing keys of one slice (the shards restored together) into a cluster that serves clients. It
// sends one request at a time, so that the nodes set its pace. A large value is stored as a key and several pages. If these
// exceed one request, they are staged: sent in several parts, of which the last one creates the key.
type insertion struct {
	loader   *Loader
	isDryRun bool
	// description is the text for the event of the restore.
	description string
	followUps   *followUpLog

	// missing counts the keys that were inserted, or that a dry run has not found. existing counts the others.
	missing  Contents
	existing int64
	// metered is the number of bytes that were reported as progress.
	metered int64
}

// requestSize measures the keys and pages of a request.
type requestSize struct{ bytes, records int }

// hasRoom reports whether the request can take more. An empty request takes anything.
func (s *requestSize) hasRoom(bytes, records int) bool {
	return s.records == 0 || (s.bytes+bytes <= loadBytes && s.records+records <= insertRecordsMax)
}

func (s *requestSize) add(bytes, records int) {
	s.bytes += bytes
	s.records += records
}

// insertPart is a part of a request.
type insertPart struct {
	*flotillav1.InsertPart
	requestSize
	// earlierBytes is the size of the earlier parts of the key.
	earlierBytes int64
}

func (in *insertion) run(ctx context.Context, slice int) error {
	out := outbox{batches: make(map[shardmap.ShardID]*batch)}
	out.send = func(shard shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		for some := range slices.Chunk(records, insertRecordsMax) {
			if err := in.insertMissing(ctx, shard, some); err != nil {
				return err
			}
		}
		return nil
	}
	// Receipts are named like pages. They go first, so that no command runs again on a restored key.
	for _, wantPages := range []bool{true, false} {
		_, err := in.loader.visitRecordsOfKind(ctx, slice, time.Now().UnixMilli(), wantPages, func(shard shardmap.ShardID, r rebuild.Record) error {
			if wantPages && keyspace.Kind(r.Type) != keyspace.KindReceipt {
				return nil
			}
			return out.add(shard, r)
		})
		if err == nil {
			err = out.sendAll()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// insertMissing inserts those of some keys that do not exist. It asks first, so that the others stay out of the log.
func (in *insertion) insertMissing(ctx context.Context, shard shardmap.ShardID, keys []*flotillav1.LoadRecord) error {
	exists, err := in.loader.findKeys(ctx, shard, keys)
	if err != nil {
		return err
	}
	var pending []*insertPart
	var size requestSize
	for i, key := range keys {
		in.meter(len(key.Name) + len(key.Value))
		if exists[i] {
			in.count(&insertPart{InsertPart: &flotillav1.InsertPart{Key: key}}, flotillav1.InsertResult_EXISTS)
			continue
		}
		part, err := in.prepare(ctx, shard, key)
		if err != nil {
			return err
		}
		if part == nil {
			continue
		}
		if !size.hasRoom(part.bytes, part.records) {
			if err := in.insertWhole(ctx, shard, pending); err != nil {
				return err
			}
			pending, size = nil, requestSize{}
		}
		pending = append(pending, part)
		size.add(part.bytes, part.records)
	}
	return in.insertWhole(ctx, shard, pending)
}

// prepare returns a part with a key and all its pages. If these are too large for that, it inserts the key at once, and
// returns nil.
func (in *insertion) prepare(ctx context.Context, shard shardmap.ShardID, key *flotillav1.LoadRecord) (*insertPart, error) {
	for range stagingsMax {
		part, outcome, err := in.stagePages(ctx, shard, key)
		if err != nil {
			return nil, err
		}
		if outcome == flotillav1.InsertResult_STAGED {
			part.finish(key)
			if part.Stage == 0 {
				return part, nil
			}
			results, err := in.send(ctx, shard, part)
			if err != nil {
				return nil, err
			}
			outcome = results[0].GetOutcome()
		}
		if outcome != flotillav1.InsertResult_STAGE_LOST {
			in.count(part, outcome)
			return nil, nil
		}
	}
	return nil, fmt.Errorf("the key %.200s was cleared %d times while it was being restored: run the command again when the clears have ended",
		keyname.Text(key.Name), stagingsMax)
}

var errStageEnded = errors.New("the stage has ended")

// stagePages sends the pages of a key as long as they fill a request, and returns the part with the rest, which has
// room for the key. If the outcome is not STAGED, the group wants no further part.
func (in *insertion) stagePages(ctx context.Context, shard shardmap.ShardID, key *flotillav1.LoadRecord) (
	part *insertPart, outcome flotillav1.InsertResult_Outcome, err error) {
	part = &insertPart{InsertPart: &flotillav1.InsertPart{Key: &flotillav1.LoadRecord{Name: key.Name}}}
	outcome = flotillav1.InsertResult_STAGED
	makeRoom := func(bytes int) error {
		if part.hasRoom(bytes, 1) {
			return ctx.Err()
		}
		results, err := in.send(ctx, shard, part)
		if err != nil {
			return err
		}
		if outcome = results[0].GetOutcome(); outcome != flotillav1.InsertResult_STAGED {
			return errStageEnded
		}
		part = part.next(results[0].GetStage())
		return nil
	}
	err = in.loader.source.eachPage(key, func(page rebuild.Record) error {
		if err := makeRoom(len(page.Name) + len(page.Value)); err != nil {
			return err
		}
		part.addPage(page)
		in.meter(len(page.Name) + len(page.Value))
		return nil
	})
	if err == nil {
		err = makeRoom(len(key.Name) + len(key.Value))
	}
	if errors.Is(err, errStageEnded) {
		err = nil
	}
	return part, outcome, err
}

// eachPage visits the pages of a key of the backup.
func (b *RebuiltCluster) eachPage(key *flotillav1.LoadRecord, visit func(rebuild.Record) error) error {
	if keyspace.Kind(key.Type)&keyspace.FlagLarge == 0 {
		return nil
	}
	view, err := b.cluster.View(shardmap.Sharding{Shards: b.Shards, Hash: b.hash}.Shard(key.Name))
	if err != nil {
		return err
	}
	defer view.Close()
	return view.Pages(key.Name, visit)
}

func (p *insertPart) addPage(page rebuild.Record) {
	p.Pages = append(p.Pages, &flotillav1.InsertPage{Number: keyname.PageNumber(page.Name), Type: uint32(page.Type), Value: bytes.Clone(page.Value)})
	p.add(len(page.Name)+len(page.Value), 1)
}

// finish makes p the last part of its key.
func (p *insertPart) finish(key *flotillav1.LoadRecord) {
	p.Key, p.Last = key, true
	p.add(len(key.Name)+len(key.Value), 1)
}

// keyBytes returns the size of this part and the earlier ones.
func (p *insertPart) keyBytes() int64 { return p.earlierBytes + int64(p.bytes) }

// next returns the empty part that follows p in a stage.
func (p *insertPart) next(stage uint64) *insertPart {
	lastPage := p.Pages[len(p.Pages)-1].Number
	return &insertPart{InsertPart: &flotillav1.InsertPart{Key: p.Key, Stage: stage, PreviousPage: lastPage}, earlierBytes: p.keyBytes()}
}

// insertWhole inserts keys that have one part each.
func (in *insertion) insertWhole(ctx context.Context, shard shardmap.ShardID, parts []*insertPart) error {
	results, err := in.send(ctx, shard, parts...)
	for i, result := range results {
		in.count(parts[i], result.GetOutcome())
	}
	return err
}

// count counts a key, given its latest part and the outcome of that.
func (in *insertion) count(p *insertPart, outcome flotillav1.InsertResult_Outcome) {
	keys := int64(1)
	if keyname.IsPage(p.Key.Name) { // It is a receipt.
		keys = 0
	}
	in.followUps.note(p.Key.Name, outcome == flotillav1.InsertResult_INSERTED)
	if outcome == flotillav1.InsertResult_INSERTED {
		in.missing.addContents(Contents{Keys: keys, Bytes: p.keyBytes()})
	} else {
		in.existing += keys
	}
}

func (in *insertion) meter(bytes int) {
	in.metered += int64(bytes)
	in.loader.writeMeter.Add(bytes)
}

// send returns a result for each part. It repeats the parts that the group answers with BUSY. A dry run sends nothing,
// and pretends that all went well.
func (in *insertion) send(ctx context.Context, shard shardmap.ShardID, parts ...*insertPart) ([]*flotillav1.InsertResult, error) {
	results := make([]*flotillav1.InsertResult, len(parts))
	for began := time.Now(); ; {
		var open []int
		q := &flotillav1.InsertKeysRequest{ClusterId: in.loader.clusterID, Shard: uint32(shard), Description: in.description}
		for i, p := range parts {
			if in.isDryRun {
				results[i] = pretendedResult(p)
			}
			if results[i].GetOutcome() == flotillav1.InsertResult_BUSY {
				open = append(open, i)
				q.Parts = append(q.Parts, p.InsertPart)
			}
		}
		if len(open) == 0 {
			return results, nil
		}
		if results[open[0]] != nil {
			if time.Since(began) > groupTimeout {
				return nil, fmt.Errorf("the key %.200s has been locked for %v, or the clocks of its group were ahead",
					keyname.Text(q.Parts[0].Key.Name), groupTimeout)
			}
			if err := tick.Sleep(ctx, retryPause); err != nil {
				return nil, err
			}
		}
		response, err := in.callInsert(ctx, shard, q)
		if err != nil {
			return nil, err
		}
		for n, i := range open {
			results[i] = response.GetResults()[n]
		}
	}
}

func pretendedResult(p *insertPart) *flotillav1.InsertResult {
	if p.Last {
		return &flotillav1.InsertResult{Outcome: flotillav1.InsertResult_INSERTED}
	}
	return &flotillav1.InsertResult{Outcome: flotillav1.InsertResult_STAGED}
}

func (in *insertion) callInsert(ctx context.Context, shard shardmap.ShardID, q *flotillav1.InsertKeysRequest) (r *flotillav1.InsertKeysResponse, err error) {
	err = in.loader.askOwner(ctx, shard, insertTimeout, func(ctx context.Context, group uint64, conn grpc.ClientConnInterface) (_ flotillav1.Code, err error) {
		q.Group = group
		r, err = flotillav1.NewLiveRestoreClient(conn).InsertKeys(ctx, q)
		return r.GetCode(), ResponseError(r, err)
	})
	if err == nil && len(r.GetResults()) != len(q.Parts) {
		err = fmt.Errorf("shard %d has returned %d results for %d keys", shard, len(r.GetResults()), len(q.Parts))
	}
	return r, err
}

// findKeys reports for each key whether the cluster has it.
func (l *Loader) findKeys(ctx context.Context, shard shardmap.ShardID, keys []*flotillav1.LoadRecord) (exists []bool, err error) {
	for len(exists) < len(keys) {
		q := &flotillav1.FindKeysRequest{ClusterId: l.clusterID, Shard: uint32(shard)}
		for _, key := range keys[len(exists):] {
			q.Names = append(q.Names, key.Name)
		}
		var r *flotillav1.FindKeysResponse
		err := l.askOwner(ctx, shard, insertTimeout, func(ctx context.Context, group uint64, conn grpc.ClientConnInterface) (_ flotillav1.Code, err error) {
			q.Group = group
			r, err = flotillav1.NewLiveRestoreClient(conn).FindKeys(ctx, q)
			return r.GetCode(), ResponseError(r, err)
		})
		if err != nil {
			return nil, err
		}
		if len(r.GetExists()) == 0 {
			return nil, fmt.Errorf("shard %d has not said which keys it has", shard)
		}
		exists = append(exists, r.GetExists()...)
	}
	return exists, nil
}
