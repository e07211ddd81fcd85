package importer

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// CheckFiles runs the checks of [Import.FromFiles] without changing anything. It continues after a problem, and returns all
// problems in one error. Counts.Bytes is not set.
func (im *Import) CheckFiles(ctx context.Context, files Files) (Counts, error) {
	problems := &problemList{im: im, shouldListAll: true}
	problems.record(im.findTarget(ctx))
	inventory := problems.inspectFiles(ctx, files)
	defer inventory.close()
	if im.target != nil {
		if id, err := inventory.id(); problems.record(err) {
			_, _, err = inventory.checkEarlierImport(ctx, id)
			problems.record(err)
		}
	}
	problems.record(inventory.checkUnchanged())
	return inventory.counts, problems.err(ctx)
}

// CheckLive is like CheckFiles for [Import.FromServer]. It has each master send a copy, unless that could harm the master.
func (im *Import) CheckLive(ctx context.Context, source remote.Server) (counts Counts, err error) {
	problems := &problemList{im: im, shouldListAll: true}
	problems.record(im.findTarget(ctx))
	l, err := layoutAt(ctx, source)
	if !problems.record(err) {
		return counts, problems.err(ctx)
	}
	var masters []*master
	// Check one master at a time, so that only one copy is on the disk.
	for i, shard := range l.shards {
		if m, err := dialMaster(ctx, source.WithAddr(shard.addr), shard.slots); problems.record(err) {
			m.index = i
			masters = append(masters, m)
			counts.Keys += problems.checkMaster(ctx, m)
		}
	}
	if im.target != nil && len(masters) == len(l.shards) {
		problems.record(im.checkContinues(ctx, masters))
	}
	return counts, problems.err(ctx)
}

// findTarget fails if the cluster would refuse an import. It sets im.target if an import is already under way.
func (im *Import) findTarget(ctx context.Context) error {
	heldUntil, err := backup.CheckImport(ctx, im.options.Nodes, Name)
	if err != nil {
		return err
	}
	if heldUntil != 0 {
		im.note("An import into this cluster has already begun")
		if im.target, err = backup.FindImport(ctx, im.options.Nodes, Name); err != nil {
			return err
		}
	}
	// Check that the user has the right to access keys.
	_, err = im.positions.read(ctx, 0)
	return err
}

// checkContinues fails if the cluster has a complete copy that cannot be continued from these masters.
func (im *Import) checkContinues(ctx context.Context, masters []*master) error {
	positions, err := im.positions.readAll(ctx)
	if err != nil || positions[0].isCopying() {
		return err
	}
	if err := checkMasters(masters, positions); err != nil {
		return err
	}
	return im.checkEvictions(masters, positions)
}

// checkMaster checks a master and its copy, and closes the connection. It returns the number of keys that can be stored.
func (f *problemList) checkMaster(ctx context.Context, m *master) (keys int64) {
	defer m.conn.Close()
	f.im.note("Checking %v", m)
	if _, err := getSetting(ctx, m.conn, replicasSetting); errors.As(err, new(*remote.Error)) {
		f.im.note("WARNING: flotilla import finish will need --source-stopped, because %v", err)
	}
	f.record(f.im.checkSource([]*master{m}))
	if m.checkBacklog() != nil {
		// A dry run must not cause evictions, even if --accept-loss would allow them in a real import.
		f.record(fmt.Errorf("the keys of %s were not checked, because a copy would fill its backlog", m.server.Addr))
		return 0
	}
	d := &dump{name: "the copy from " + m.server.Addr, time: m.sample.sourceTime, slots: m.slots}
	defer d.close()
	f.im.begin(Receiving, 0)
	link, err := f.im.fetch(ctx, m, d)
	if !f.record(err) {
		return 0
	}
	// Close the link now, or the master would buffer its writes during the check.
	link.Close()
	f.im.begin(Checking, int64(len(d.data)))
	f.checkDump(ctx, d, func(*rdb.Key) { keys++ })
	return keys
}
