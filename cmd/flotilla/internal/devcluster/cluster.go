package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcontrol"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// cluster is a running development cluster, whose nodes all run in this process. The record is what it stores for a
// restart, and a member is a running node. Only the goroutine of Run uses the record and the slots.
type cluster struct {
	options Options
	dir     string
	out     io.Writer
	logger  *slog.Logger

	record record
	// slots has an entry for each node that the record counts.
	slots []slot

	failures chan *member
	changes  chan change
}

// slot is the place of a node, with its name, its ports and its directory.
type slot struct {
	// member is nil unless the node is running.
	member *member
	// isRemoved is true once the node has learned that it was removed from the cluster.
	isRemoved bool
}

// Run runs the cluster until ctx ends or a node fails. Several goroutines write to out.
func Run(ctx context.Context, out io.Writer, logger *slog.Logger, o Options) error {
	control, err := devcontrol.Listen(ctx, o.BasePort)
	switch {
	case errors.Is(err, devcontrol.ErrRunning):
		return fmt.Errorf("port %d is already in use by another flotilla dev: stop it, or choose another --base-port", o.BasePort)
	case err != nil:
		logger.Warn("flotilla dev add, kill and start cannot reach this cluster", "error", err)
	default:
		defer control.Close()
	}
	dir, release, err := makeDataDir(o.DataDir)
	if err != nil {
		return err
	}
	defer release()
	stored, isNew, err := loadRecord(dir, o.Shape, o.IsFlagSet)
	if err != nil {
		return err
	}
	if err := checkNodeDirs(dir, stored.nodeCount()); err != nil {
		return err
	}
	o.Shape = stored.Shape
	c := &cluster{
		options: o, dir: dir, out: out, logger: logger,
		record: stored, slots: stored.slots(),
		failures: make(chan *member), changes: make(chan change),
	}
	err = c.bringUp(ctx, isNew)
	if err == nil {
		err = c.serve(ctx, control)
	}
	stopErr := c.stopAll()
	if err != nil && ctx.Err() == nil {
		return err // Any stopErr is a consequence of err.
	}
	return stopErr
}

// serve runs the load and carries out commands, until ctx ends or a node fails. control may be nil.
func (c *cluster) serve(ctx context.Context, control *devcontrol.Server) error {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var sample *load
	if c.options.Load {
		var err error
		if sample, err = newLoad(ctx, c.adminClient()); err != nil {
			return fmt.Errorf("--load: %w", err)
		}
	}
	fmt.Fprintln(c.out, "flotilla: ready")
	printWelcome(c.out, c.options, c.runningIndexes())
	if sample != nil {
		background.Go(func() { sample.run(ctx, c.out) })
	}
	if control != nil {
		background.Go(func() { control.Serve(ctx, c.handle) })
	}
	for slices.ContainsFunc(c.slots, func(s slot) bool { return !s.isRemoved }) {
		select {
		case <-ctx.Done():
			return nil
		case next := <-c.changes:
			next.done <- c.apply(next.request)
		case m := <-c.failures:
			if err := context.Cause(m.life); !errors.Is(err, shardctrler.ErrNodeRemoved) {
				return fmt.Errorf("%s: %w", m.name, err)
			}
			c.retire(m)
		}
	}
	return nil
}

// launch starts node i, counted from 0.
func (c *cluster) launch(i int) (err error) {
	c.slots[i].member, err = startMember(c.nodeOptions(i), c.out, c.failures)
	return err
}

// nodeOptions returns the options of node i. Its shares of memory and files follow from the present number of nodes.
func (c *cluster) nodeOptions(i int) node.Options {
	o := c.options
	var join []string
	for other, s := range c.slots {
		if other != i && !s.isRemoved {
			join = append(join, o.addr(other, gossipOffset))
		}
	}
	name := nodeName(i)
	etcd := ""
	if i == 0 {
		etcd = o.EtcdListen
	}
	return node.Options{
		Name:         name,
		DataDir:      filepath.Join(c.dir, name),
		Listen:       o.addr(i, grpcOffset),
		GossipListen: o.addr(i, gossipOffset),
		RespListen:   o.addr(i, respOffset),
		HTTPListen:   o.addr(i, httpOffset),
		EtcdListen:   etcd,
		Join:         join,
		UpgradeData:  true,
		Memory:       o.Memory,
		SharedBy:     len(c.slots),
		OpenFiles:    node.OpenFilesLimit() / len(c.slots),
		CPU:          o.CPU,
		Development:  true,
		Pprof:        o.Pprof,
		Logger:       c.logger.With("node", name),
	}
}

// reportRemoval prints the line for a removed node. Scripts may wait for it, also after a restart.
func (c *cluster) reportRemoval(name string) {
	fmt.Fprintf(c.out, "flotilla: %s was removed from the cluster and stops; the other nodes keep running\n", name)
}

// retire stops a node that was removed from the cluster, and records that.
func (c *cluster) retire(m *member) {
	c.record.Removed = append(c.record.Removed, m.name)
	if err := c.record.write(c.dir); err != nil {
		c.logger.Warn("the next start will try a removed node again", "node", m.name, "error", err)
	}
	c.reportRemoval(m.name)
	if err := m.stop(); err != nil && !errors.Is(err, shardctrler.ErrNodeRemoved) {
		fmt.Fprintf(c.out, "flotilla: %s: %v\n", m.name, err)
	}
	c.slots[slices.Index(c.slots, slot{member: m})] = slot{isRemoved: true}
}

// stopAll stops all nodes in parallel.
func (c *cluster) stopAll() error {
	running := c.running()
	errs := make([]error, len(running))
	var stops sync.WaitGroup
	for i, m := range running {
		stops.Go(func() { errs[i] = m.stop() })
	}
	stops.Wait()
	return errors.Join(errs...)
}

func (c *cluster) runningIndexes() (indexes []int) {
	for i, s := range c.slots {
		if s.member != nil {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (c *cluster) running() (members []*member) {
	for _, i := range c.runningIndexes() {
		members = append(members, c.slots[i].member)
	}
	return members
}

// adminClient returns a client for the nodes that are running now.
func (c *cluster) adminClient() *admin.Client {
	var servers []string
	for _, i := range c.runningIndexes() {
		servers = append(servers, c.options.addr(i, grpcOffset))
	}
	return &admin.Client{Server: strings.Join(servers, ",")}
}
