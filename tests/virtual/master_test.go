package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// redisMaster is a fake with just enough of Redis for an import, because a real server cannot run in virtual time. Its
// keys are counters. The tests in tests/process import from real servers.
type redisMaster struct {
	// mu guards the fields below.
	mu               sync.Mutex
	replicationID    string
	oldReplicationID string
	// oldEndOffset is the offset in the replication stream up to which the ID from before the last failover is valid.
	oldEndOffset int
	counters     map[string]int
	stream       []byte
	// backlogStart is the offset in stream at which the backlog begins.
	backlogStart int
	// corrupt, if not nil, modifies each full copy before it is sent, including the length prefix.
	corrupt func([]byte) []byte
	// fullCopies counts the full copies that the master has sent.
	fullCopies int
	// uptimeSeconds is the uptime that INFO reports.
	uptimeSeconds int
	isDown        bool
	// minReplicas and maxLag are the settings min-replicas-to-write and min-replicas-max-lag.
	minReplicas string
	maxLag      string
	// savedMinReplicas is the value that CONFIG REWRITE has last saved.
	savedMinReplicas string
	// isConfigReadOnly makes CONFIG REWRITE fail.
	isConfigReadOnly bool
	// onSet, if not nil, is called after CONFIG SET.
	onSet func()
	conns []net.Conn

	// These are the numbers of restarts, changes to keys and evicted keys. INFO is derived from them.
	restarts, changes, evicted int
	// extraInfo holds extra lines of INFO, which override the default ones.
	extraInfo string
	// needsPassword is true if the master requires masterPassword.
	needsPassword bool
	// replica is the server at replicaAddr, or nil.
	replica *redisMaster
}

func newRedisMaster() *redisMaster {
	return &redisMaster{
		replicationID: strings.Repeat("a", 40), counters: make(map[string]int), minReplicas: "0", maxLag: "10", uptimeSeconds: 3600,
	}
}

// withLock calls the function action while holding the master's lock.
func (m *redisMaster) withLock(action func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	action()
}

// send appends commands to the replication stream, without changing the counters.
func (m *redisMaster) send(commands ...string) {
	m.withLock(func() { m.propagate(commands...) })
}

func (m *redisMaster) propagate(commands ...string) {
	for _, command := range commands {
		m.stream = remote.AppendCommand(m.stream, strings.Fields(command)...)
	}
}

// increment increments counters in one transaction, unless the master refuses writes.
func (m *redisMaster) increment(keys ...string) {
	m.withLock(func() {
		if m.minReplicas != "0" {
			return
		}
		m.propagate("MULTI")
		for _, key := range keys {
			m.counters[key]++
			m.changes++
			m.propagate("INCR " + key)
		}
		m.propagate("EXEC")
	})
}

// disconnect closes all connections. If stayDown is true, the master also refuses new ones.
func (m *redisMaster) disconnect(stayDown bool) {
	m.withLock(func() { m.hangUp(); m.isDown = stayDown })
}

func (m *redisMaster) hangUp() {
	for _, c := range m.conns {
		c.Close()
	}
	m.conns = nil
}

// failOver simulates the promotion of a replica that lacks the given number of bytes at the end of the stream. Those
// bytes must not have changed any counter.
func (m *redisMaster) failOver(missingBytes int) {
	m.withLock(func() {
		m.hangUp()
		m.stream = slices.Clone(m.stream[:len(m.stream)-missingBytes])
		m.oldReplicationID, m.oldEndOffset = m.replicationID, len(m.stream)
		m.replicationID = strings.Repeat(string(m.replicationID[0]+1), 40)
	})
}

// overrideInfo overrides fields of INFO. The fields are separated by spaces.
func (m *redisMaster) overrideInfo(fields string) {
	m.withLock(func() { m.extraInfo += strings.ReplaceAll(fields, " ", "\n") + "\n" })
}

func (m *redisMaster) evict(key string) {
	m.withLock(func() {
		delete(m.counters, key)
		m.evicted++
		m.propagate("DEL " + key)
	})
}

// restartEmpty restarts the master without its data.
func (m *redisMaster) restartEmpty() {
	m.withLock(func() {
		m.hangUp()
		m.restarts++
		m.replicationID, m.oldReplicationID = strings.Repeat("z", 40), ""
		m.stream = nil
		clear(m.counters)
	})
}

const masterPassword = "secret"

const masterAddr, replicaAddr = "redis:6379", "replica:6379"

// addReplica returns a replica with the master's current data. It receives no later writes.
func (m *redisMaster) addReplica() *redisMaster {
	r := newRedisMaster()
	r.overrideInfo("role:slave")
	m.withLock(func() {
		r.replicationID, r.stream, r.counters = m.replicationID, slices.Clone(m.stream), maps.Clone(m.counters)
		m.replica = r
	})
	m.overrideInfo("slave0:ip=replica,port=6379")
	return r
}

// promote makes the replica a second master.
func (m *redisMaster) promote() {
	m.overrideInfo("slave0:")
	m.replica.failOver(0 /* missingBytes */)
	m.replica.overrideInfo("role:master")
}

func (m *redisMaster) server() remote.Server {
	return remote.Server{Addr: masterAddr, Connect: m.connect}
}

func (m *redisMaster) connect(ctx context.Context, network, addr string) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case addr == replicaAddr && m.replica != nil:
		return m.replica.connect(ctx, network, masterAddr)
	case addr != masterAddr || m.isDown:
		return nil, errors.New("connection refused")
	}
	serverEnd, clientEnd := net.Pipe()
	m.conns = append(m.conns, serverEnd)
	go m.serve(serverEnd)
	return clientEnd, nil
}

func (m *redisMaster) serve(c net.Conn) {
	defer c.Close()
	loggedIn := false
	for buffer := make([]byte, 1024); ; {
		n, err := c.Read(buffer) // over a net.Pipe, each read returns one command
		args, _, _ := remote.ParseCommand(buffer[:n])
		if err != nil || len(args) == 0 {
			return
		}
		if !loggedIn && string(args[0]) == "AUTH" && string(args[1]) == masterPassword {
			loggedIn = true
		}
		reply, streamOffset := "-NOAUTH Authentication required.\r\n", -1
		m.withLock(func() {
			if loggedIn || !m.needsPassword {
				reply, streamOffset = m.reply(args)
			}
		})
		if _, err := io.WriteString(c, reply); err != nil || strings.HasSuffix(reply, hangUpMarker) {
			return
		}
		if streamOffset >= 0 {
			m.replicate(c, streamOffset)
			return
		}
	}
}

// hangUpMarker makes the master close the connection if a corrupted copy ends with it.
const hangUpMarker = "cut off"

// reply returns the reply to a command. streamOffset is the offset at which replication continues after the reply, or
// -1 if the command does not start replication.
func (m *redisMaster) reply(args [][]byte) (reply string, streamOffset int) {
	switch now := time.Now(); string(args[0]) {
	case "TIME":
		return string(remote.AppendCommand(nil, fmt.Sprint(now.Unix()), fmt.Sprint(now.Nanosecond()/1000))), -1
	case "INFO":
		info := fmt.Sprintf("redis_version:7.0.0\nrole:master\nmaster_replid:%s\nmaster_replid2:%s\n"+
			"second_repl_offset:%d\nmaster_repl_offset:%d\n", m.replicationID, m.oldReplicationID, m.oldEndOffset+1, len(m.stream))
		info += fmt.Sprintf("uptime_in_seconds:%d\nrepl_backlog_first_byte_offset:%d\n", m.uptimeSeconds, m.backlogStart+1)
		info += fmt.Sprintf("run_id:%p-%d\nrdb_changes_since_last_save:%d\nevicted_keys:%d\n",
			m, m.restarts, m.changes, m.evicted)
		if len(m.counters) > 0 {
			info += fmt.Sprintf("db0:keys=%d\n", len(m.counters))
		}
		info += m.extraInfo
		return fmt.Sprintf("$%d\r\n%s\r\n", len(info), info), -1
	case "CONFIG":
		if string(args[1]) == "GET" {
			values := map[string]string{"min-replicas-to-write": m.minReplicas, "min-replicas-max-lag": m.maxLag}
			return string(remote.AppendCommand(nil, string(args[2]), values[string(args[2])])), -1
		}
		if string(args[1]) == "REWRITE" {
			if m.isConfigReadOnly {
				return "-ERR Rewriting config file: Permission denied\r\n", -1
			}
			m.savedMinReplicas = m.minReplicas
			break
		}
		m.minReplicas, m.maxLag = string(args[3]), string(args[5])
		if m.onSet != nil {
			m.onSet()
		}
	case "PSYNC":
		nextOffset, _ := strconv.Atoi(string(args[2]))
		id := string(args[1])
		continuesOldHistory := id == m.oldReplicationID && nextOffset <= m.oldEndOffset+1
		if nextOffset > m.backlogStart && (id == m.replicationID || continuesOldHistory) {
			return "+CONTINUE " + m.replicationID + "\r\n", nextOffset - 1
		}
		file := m.file()
		payload := fmt.Appendf(nil, "$%d\r\n%s", len(file), file)
		m.fullCopies++
		if m.corrupt != nil {
			payload = m.corrupt(payload)
		}
		return fmt.Sprintf("+FULLRESYNC %s %d\r\n%s", m.replicationID, len(m.stream), payload), len(m.stream)
	}
	return "+OK\r\n", -1
}

// file returns the counters as an RDB file without a checksum.
func (m *redisMaster) file() []byte {
	file := []byte("REDIS0010")
	for _, key := range slices.Sorted(maps.Keys(m.counters)) {
		value := strconv.Itoa(m.counters[key])
		file = fmt.Appendf(file, "\x00%c%s%c%s", len(key), key, len(value), value)
	}
	return append(file, "\xff\x00\x00\x00\x00\x00\x00\x00\x00"...)
}

// replicate sends the stream in chunks that split commands.
func (m *redisMaster) replicate(c net.Conn, streamOffset int) {
	closed := make(chan struct{})
	go func() {
		io.Copy(io.Discard, c)
		close(closed)
	}()
	for {
		var piece []byte
		m.withLock(func() { piece = m.stream[min(streamOffset, len(m.stream)):min(streamOffset+1001, len(m.stream))] })
		if len(piece) > 0 {
			c.Write(piece)
			streamOffset += len(piece)
		}
		select {
		case <-closed:
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}
