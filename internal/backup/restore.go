package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/encoding/protodelim"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

const (
	// pieceBytes is how much of a state is read at once.
	pieceBytes = 256 << 10
	// entryBytesMax limits a log entry, so that a damaged length cannot exhaust memory.
	entryBytesMax = 64 << 20
	entriesAtOnce = 256
	groupsAtOnce  = 4
)

// RebuiltCluster is a local reconstruction of a cluster's data from a backup.
type RebuiltCluster struct {
	// Name is the name of the backup.
	Name   string
	Shards int
	// BeforeOpening, if not nil, is called by Load when the cluster has all keys and is still closed. After an error, it stays closed.
	BeforeOpening func(context.Context) error

	hash    shardmap.Hash
	cluster *rebuild.Cluster
	// bytes is the total size of the groups' states.
	bytes int64
}

// Rebuild reconstructs a cluster's data as of a plan's cut, the point in time to restore. For each Raft group it installs
// a state (a snapshot) and replays the log. It then settles (resolves) the transactions that were in progress. It takes
// about as much space in tempDir as the data has, or twice as much if it is restored into a cluster with another hash.
func Rebuild(ctx context.Context, repo *repository.Repository, name string, p *Plan, tempDir string, progress Progress) (*RebuiltCluster, error) {
	c, err := rebuild.Open(tempDir, p.Cut)
	if err != nil {
		return nil, err
	}
	c.SetHash(p.Hash)
	b := &builder{repo: repo, cluster: c, bytesRead: Meter{progress: progress, parts: 1}}
	b.bytesRead.AddPartSize(p.Bytes)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(groupsAtOnce)
	for i := range p.groups {
		tasks.Go(func() error { return b.installGroup(ctx, &p.groups[i]) })
	}
	err = tasks.Wait()
	if err == nil {
		err = c.Settle(p.Shards)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	r := &RebuiltCluster{Name: name, Shards: p.Shards, hash: p.Hash, cluster: c}
	for i := range p.groups {
		r.bytes += p.groups[i].State.Bytes
	}
	return r, nil
}

// RaiseRevisions raises the revisions of the virtual etcds (the key spaces of the etcd port). They then start at
// store.RestoreBase of the current time, plus increment. It must be called before any other method.
func (b *RebuiltCluster) RaiseRevisions(increment int64) {
	b.cluster.RaiseRevisionsAt(time.Now().UnixMilli(), increment)
}

// withHashOf returns the same data in shards that have the hash of the target. That is b itself, or else a copy.
func (b *RebuiltCluster) withHashOf(ctx context.Context, target shardmap.Sharding) (*RebuiltCluster, error) {
	if b.hash == target.Hash {
		return b, nil
	}
	resharded, err := b.cluster.Reshard(ctx, target)
	if err != nil {
		return nil, fmt.Errorf("sorting the backup into shards with --hash %v: %w", target.Hash, err)
	}
	return &RebuiltCluster{Name: b.Name, Shards: target.Shards, hash: target.Hash, cluster: resharded.Contents(), bytes: b.bytes}, nil
}

// Close frees what Rebuild has stored.
func (b *RebuiltCluster) Close() error { return b.cluster.Close() }

// CountContents counts the keys and bytes in the backup.
func (b *RebuiltCluster) CountContents(ctx context.Context, progress Progress) (contents Contents, err error) {
	bytesRead := Meter{progress: progress, parts: b.Shards}
	for shard := range b.Shards {
		bytesBefore := contents.Bytes
		for _, isPage := range []bool{true, false} {
			err := b.cluster.Records(shardmap.ShardID(shard), 0 /* timeMs */, isPage, func(r rebuild.Record) error {
				contents.addRecord(r, isPage)
				bytesRead.Add(len(r.Name) + len(r.Value))
				return ctx.Err()
			})
			if err != nil {
				return contents, err
			}
		}
		bytesRead.AddPartSize(contents.Bytes - bytesBefore)
	}
	return contents, nil
}

// BrokenKeys returns the stored names of the large values that lack a page. A nil selection stands for all keys.
func (b *RebuiltCluster) BrokenKeys(ctx context.Context, selection *KeySelection) ([][]byte, error) {
	names, err := b.cluster.BrokenKeys(ctx)
	return slices.DeleteFunc(names, func(name []byte) bool { return !selection.contains(name) }), err
}

// builder installs the groups of a backup.
type builder struct {
	repo      *repository.Repository
	cluster   *rebuild.Cluster
	bytesRead Meter
}

// installStart gives a group the state from which its log continues. If the backup has no state, it creates an empty
// group, because the log then starts at its first entry.
func (b *builder) installStart(ctx context.Context, g *Group) error {
	if g.State.Bytes == 0 {
		return b.cluster.Found(raft.GroupID(g.ID))
	}
	if err := b.installState(ctx, g); err != nil {
		return fmt.Errorf("state of group %d: %w", g.ID, err)
	}
	return nil
}

func (b *builder) installGroup(ctx context.Context, g *Group) error {
	id := raft.GroupID(g.ID)
	if err := b.installStart(ctx, g); err != nil {
		return err
	}
	for _, part := range g.Log {
		if passedCut, err := b.applyLog(ctx, part, id); passedCut || err != nil {
			return err
		}
	}
	if g.Ended {
		return b.cluster.End(id)
	}
	return fmt.Errorf("the log of group %d ends before the time to go back to", id)
}

func (b *builder) installState(ctx context.Context, g *Group) error {
	membership, err := raft.DecodeMembership(g.Membership)
	if err != nil {
		return err
	}
	stream := b.repo.Read(ctx, g.State)
	defer stream.Close()
	state := io.TeeReader(stream, &b.bytesRead)
	piece := make([]byte, pieceBytes)
	mark := raft.SnapshotMark{Index: raft.Index(g.Index), Term: raft.Term(g.Term), Membership: membership}
	return b.cluster.Install(raft.GroupID(g.ID), mark, func() ([]byte, error) {
		n, err := io.ReadFull(state, piece)
		if n > 0 && errors.Is(err, io.ErrUnexpectedEOF) {
			err = nil
		}
		return piece[:n], err
	})
}

// applyLog applies a part of a group's log. It returns true if that reaches the cut.
func (b *builder) applyLog(ctx context.Context, part repository.Stream, id raft.GroupID) (passedCut bool, err error) {
	stream := b.repo.Read(ctx, part)
	defer stream.Close()
	entries := bufio.NewReader(io.TeeReader(stream, &b.bytesRead))
	for {
		batch, err := readEntries(entries)
		if err != nil {
			return false, fmt.Errorf("log of group %d: %w", id, err)
		}
		if len(batch) == 0 {
			return false, nil
		}
		if passedCut, err := b.cluster.Apply(id, batch); passedCut || err != nil {
			return passedCut, err
		}
	}
}

// readEntries reads up to entriesAtOnce entries. It returns none at the end of the log.
func readEntries(in *bufio.Reader) (entries []raft.Entry, err error) {
	for len(entries) < entriesAtOnce {
		e := new(flotillav1.LogEntry)
		err := protodelim.UnmarshalOptions{MaxSize: entryBytesMax}.UnmarshalFrom(in, e)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}
		entries = append(entries, raft.Entry{Index: raft.Index(e.GetIndex()), Term: raft.Term(e.GetTerm()), Kind: raft.EntryKind(e.GetKind()), Data: e.GetData()})
	}
	return entries, nil
}
