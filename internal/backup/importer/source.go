package importer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// redisMin is the first major version whose stream has no scripts and no relative expiries.
const redisMin = 7

// master is a connection to a server of the source, with its last reported state. The server is usually a master, but
// dialServer also returns replicas.
type master struct {
	server remote.Server
	conn   *remote.Conn
	// slots is nil outside a Redis Cluster.
	slots *slots
	// peers has the addresses of the servers that this one knows, such as the nodes of its Redis Cluster.
	peers []string
	// index selects the master's position key. dialServer and dialMaster leave it to their callers to set it.
	index int

	info   remote.Info
	sample sample
}

// dialServer connects to a server of any role, and asks for its state. The caller closes the connection.
func dialServer(ctx context.Context, server remote.Server) (*master, error) {
	conn, err := server.Dial(ctx)
	if err != nil {
		return nil, err
	}
	m := &master{server: server, conn: conn}
	if err := m.refresh(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return m, nil
}

// dialMaster is like dialServer, but checks that the server is a master with these slots that can be imported.
func dialMaster(ctx context.Context, server remote.Server, masterSlots *slots) (*master, error) {
	m, err := dialServer(ctx, server)
	if err != nil {
		return nil, err
	}
	m.slots = masterSlots
	if err = m.checkVersion(); err == nil {
		err = m.checkRole(ctx)
	}
	if err != nil {
		m.conn.Close()
		return nil, err
	}
	return m, nil
}

// checkSource makes the checks that need no copy of the data, and says what it finds. It must come before the first
// PSYNC, which makes a master fill its backlog.
func (im *Import) checkSource(masters []*master) error {
	var dangers []error
	for _, m := range masters {
		if m.evictedKeys() > 0 {
			im.note("WARNING: %s has already evicted %d of its keys. The cluster will lack them too",
				m.server.Addr, m.evictedKeys())
		}
		if m.hasRoomForBacklog() {
			im.note("To let the import resume after a longer outage of its link to %s, %s",
				m.server.Addr, m.backlogAdvice())
		}
		dangers = append(dangers, m.checkBacklog())
	}
	return im.unlessAccepted(summarize(dangers))
}

// refresh updates m.info and m.sample. It reads the time first, so that all writes up to that time precede the offset.
func (m *master) refresh(ctx context.Context) error {
	localTime := time.Now()
	sourceTime, err := m.conn.Time(ctx)
	if err != nil {
		return err
	}
	if m.info, err = m.conn.Info(ctx); err != nil {
		return err
	}
	m.sample = sample{offset: m.info.Int("master_repl_offset"), sourceTime: sourceTime.UnixMilli(), localTime: localTime}
	return nil
}

func (m *master) replicationID() string { return m.info["master_replid"] }

// runID changes when the server restarts.
func (m *master) runID() string { return m.info["run_id"] }

// isMasterOf reports whether the server writes the stream with this replication ID.
func (m *master) isMasterOf(id string) bool {
	return m.info["role"] == "master" && m.replicationID() == id
}

// hasHistory reports whether the master's stream has, or once had, the given replication ID.
func (m *master) hasHistory(id string) bool {
	return id == m.replicationID() || id == m.info["master_replid2"]
}

func (m *master) isValkey() bool { return m.info["valkey_version"] != "" }

func (m *master) checkVersion() error {
	version := m.info["redis_version"]
	major, _, _ := strings.Cut(version, ".")
	if n, _ := strconv.Atoi(major); n < redisMin {
		return fmt.Errorf("%s has version %q, and a live import needs Redis %d.0 or Valkey: import an RDB file",
			m.server.Addr, version, redisMin)
	}
	return nil
}

// errFailsOverToImport means that a plain FAILOVER has chosen the importer as the new master. Redis then waits forever.
var errFailsOverToImport = errors.New("blocks all writes, because it tries to fail over to the import: " +
	"run FAILOVER ABORT there, and then FAILOVER TO HOST PORT")

// checkRole returns an error if the server is not a master, or its slots have changed.
func (m *master) checkRole(ctx context.Context) error {
	if m.info["master_failover_state"] == "failover-in-progress" && m.info["master_port"] == "0" {
		return fmt.Errorf("%s %w", m.server.Addr, errFailsOverToImport)
	}
	if m.info["role"] != "master" {
		return fmt.Errorf("%s is not a master", m.server.Addr)
	}
	if m.slots == nil {
		return nil
	}
	l, err := askLayout(ctx, m.conn, m.server.Addr)
	// Having no slots at all is not a permanent error: the master is being replaced by its replica.
	if err == nil && l.ownSlots != "" && l.ownSlots != m.slots.text {
		return stuckErrorf("%s now has %.200s: %s", m.slots, l.ownSlots, slotsMustStay)
	}
	if err == nil && l.ownSlots == "" {
		return fmt.Errorf("%s has no slots", m.server.Addr)
	}
	m.peers = l.nodes
	return err
}

// String describes the master, and how long an outage its backlog can bridge.
func (m *master) String() string {
	product := "Redis " + m.info["redis_version"]
	if m.isValkey() {
		product = "Valkey " + m.info["valkey_version"]
	}
	size := m.backlogBytes()
	text := fmt.Sprintf("%s at %s, with a backlog of %s", product, m.server.Addr, bytesize.Text(size))
	// This overestimates the write rate, because it includes read commands.
	inputKBps, _ := strconv.ParseFloat(m.info["instantaneous_input_kbps"], 64)
	if d := backlogDuration(size, 1024*inputKBps); d > 0 {
		text += fmt.Sprintf(", which lasts about %v at its present load", d.Round(100*time.Millisecond))
	}
	return text
}

// dialMasters connects to the masters of a source: the server itself, or all with slots if it is in a Redis Cluster.
func dialMasters(ctx context.Context, source remote.Server) (masters []*master, err error) {
	l, err := layoutAt(ctx, source)
	if err != nil {
		return nil, err
	}
	for _, shard := range l.shards {
		m, err := dialMaster(ctx, source.WithAddr(shard.addr), shard.slots)
		if err != nil {
			closeMasters(masters)
			return nil, err
		}
		m.index = len(masters)
		masters = append(masters, m)
	}
	return masters, nil
}

func closeMasters(masters []*master) {
	for _, m := range masters {
		m.conn.Close()
	}
}

// layoutAt asks a server for the layout of its cluster. A single server is one shard without slots.
func layoutAt(ctx context.Context, server remote.Server) (layout, error) {
	conn, err := server.Dial(ctx)
	if err != nil {
		return layout{}, err
	}
	defer conn.Close()
	info, err := conn.Info(ctx, "cluster")
	if err != nil || info.Int("cluster_enabled") == 0 {
		return layout{shards: []shard{{addr: server.Addr}}}, err
	}
	l, err := askLayout(ctx, conn, server.Addr)
	if err == nil && len(l.shards) == 0 {
		err = errors.New("no master of the Redis Cluster has slots")
	}
	return l, err
}

func askLayout(ctx context.Context, conn *remote.Conn, addr string) (layout, error) {
	r, err := conn.Do(ctx, "CLUSTER", "NODES")
	if err != nil {
		return layout{}, err
	}
	return parseLayout(string(r.Data), addr)
}

// checkLayout returns an error if the masters and their slots do not match the positions.
func checkLayout(masters []*master, positions []position) error {
	if !slices.EqualFunc(masters, positions, func(m *master, p position) bool { return m.slots.ranges() == p.Slots }) {
		return stuckErrorf("the source has other masters or slots than when it was copied: %s", slotsMustStay)
	}
	return nil
}
