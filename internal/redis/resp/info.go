package resp

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"os"
	"runtime"
	"runtime/metrics"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/process"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// infoSection is a section of INFO. Its lines have the form "name:value".
type infoSection struct {
	name  string
	lines func(*Server) []string
	// finderLines replaces the function lines at the finder port, if it is set.
	finderLines func(*Server, *finder.Topology) []string
	// isOptional is true if INFO omits the section by default.
	isOptional bool
}

func infoSections() []infoSection {
	return []infoSection{
		{name: "Server", lines: serverLines},
		{name: "Clients", lines: clientLines},
		{name: "Memory", lines: memoryLines},
		{name: "Persistence", lines: persistenceLines},
		{name: "Stats", lines: statsLines},
		{name: "Replication", lines: replicationLines},
		{name: "CPU", lines: cpuLines},
		{name: "Modules", lines: noLines},
		{name: "Commandstats", lines: commandStatsLines, isOptional: true},
		{name: "Errorstats", lines: errorStatsLines},
		{name: "Latencystats", lines: noLines, isOptional: true},
		{name: "Cluster", lines: clusterLines},
		{name: "Keyspace", lines: func(s *Server) []string { return keyspaceLines(s, nil) }, finderLines: keyspaceLines},
	}
}

func noLines(*Server) []string { return nil }

// finderReplacements maps a line of INFO to the line that replaces it at the finder port.
var finderReplacements = map[string]string{"redis_mode:standalone": "redis_mode:cluster", "cluster_enabled:0": "cluster_enabled:1"}

func runInfo(j *job) {
	var b strings.Builder
	for _, section := range infoSections() {
		if !selectsSection(j.args[1:], section) {
			continue
		}
		if b.Len() > 0 {
			b.WriteString("\r\n")
		}
		b.WriteString("# " + section.name + "\r\n")
		for _, line := range section.linesFor(j.c) {
			if j.c.finder != nil {
				line = cmp.Or(finderReplacements[line], line)
			}
			b.WriteString(line + "\r\n")
		}
	}
	j.reply(reply.Verbatim(b.String()))
}

func (section *infoSection) linesFor(c *conn) []string {
	if c.finder != nil && section.finderLines != nil {
		return section.finderLines(c.server, c.topology())
	}
	return append(section.lines(c.server), constantLines(section.name)...)
}

// selectsSection reports whether the arguments of INFO select a section. No arguments select all but the optional ones.
func selectsSection(args [][]byte, section infoSection) bool {
	for _, a := range args {
		wantsAll := syntax.IsWord(a, "all") || syntax.IsWord(a, "everything")
		if wantsAll || syntax.IsWord(a, strings.ToLower(section.name)) {
			return true
		}
		if syntax.IsWord(a, "default") && !section.isOptional {
			return true
		}
	}
	return len(args) == 0 && !section.isOptional
}

func serverLines(s *Server) []string {
	uptime := time.Since(s.stats.started)
	info := s.options.Backend.Identity()
	hz := s.settings.number(hzSetting)
	return []string{
		"redis_version:" + redisVersion,
		"flotilla_version:" + s.options.Version,
		"redis_mode:standalone",
		"os:" + runtime.GOOS + " " + runtime.GOARCH,
		fmt.Sprintf("arch_bits:%d", 32<<(^uint(0)>>63)),
		fmt.Sprintf("process_id:%d", os.Getpid()),
		"run_id:" + finder.RunID(info.ClusterID, info.NodeID),
		fmt.Sprintf("tcp_port:%d", s.tcpPort()),
		fmt.Sprintf("server_time_usec:%d", s.now().UnixMicro()),
		fmt.Sprintf("uptime_in_seconds:%d", int64(uptime.Seconds())),
		fmt.Sprintf("uptime_in_days:%d", int64(uptime.Hours()/24)),
		fmt.Sprintf("hz:%d", hz),
		fmt.Sprintf("configured_hz:%d", hz),
		"flotilla_cluster_id:" + info.ClusterID,
		fmt.Sprintf("flotilla_node_id:%d", info.NodeID),
		"flotilla_node_name:" + info.NodeName,
	}
}

// tcpPort returns the number of the Redis port, or 0 if the listener has none.
func (s *Server) tcpPort() int {
	if tcp, ok := s.options.Listener.Addr().(*net.TCPAddr); ok {
		return tcp.Port
	}
	return 0
}

func clientLines(s *Server) []string {
	return []string{
		fmt.Sprintf("connected_clients:%d", s.Stats().Clients),
		fmt.Sprintf("maxclients:%d", s.options.MaxClients),
		fmt.Sprintf("blocked_clients:%d", s.blocked.blockedCount()),
		fmt.Sprintf("tracking_clients:%d", s.trackers.ClientCount()),
	}
}

// memoryLines describes the memory of the node's process, not the data set, which is on disk.
func memoryLines(s *Server) []string {
	heapBytes, totalBytes, peakBytes := usedMemory()
	scriptCount, scriptBytes := script.CacheSize(s.scripts)
	unusedRatio := float64(totalBytes) / float64(max(heapBytes, 1))
	unusedBytes := int64(totalBytes) - int64(heapBytes)
	lines := []string{
		fmt.Sprintf("used_memory_peak_perc:%.2f%%", 100*float64(heapBytes)/float64(max(peakBytes, 1))),
		fmt.Sprintf("used_memory_overhead:%d", heapBytes),
		fmt.Sprintf("used_memory_scripts_eval:%d", scriptBytes),
		fmt.Sprintf("number_of_cached_scripts:%d", scriptCount),
		fmt.Sprintf("allocator_allocated:%d", heapBytes),
		fmt.Sprintf("allocator_active:%d", totalBytes),
		fmt.Sprintf("allocator_resident:%d", totalBytes),
		fmt.Sprintf("allocator_frag_ratio:%.2f", unusedRatio),
		fmt.Sprintf("allocator_frag_bytes:%d", unusedBytes),
		fmt.Sprintf("mem_fragmentation_ratio:%.2f", unusedRatio),
		fmt.Sprintf("mem_fragmentation_bytes:%d", unusedBytes),
		fmt.Sprintf("mem_clients_normal:%d", s.pool.held.Load()),
	}
	for _, size := range []struct {
		name  string
		bytes uint64
	}{
		{"used_memory", heapBytes}, {"used_memory_rss", totalBytes}, {"used_memory_peak", peakBytes},
		{"used_memory_scripts", uint64(scriptBytes)},
		// Without maxmemory, programs compare used_memory with this field. So it has the limit of the process.
		{"total_system_memory", uint64(s.pool.gate.Budget().Bytes)},
	} {
		lines = append(lines, fmt.Sprintf("%s:%d", size.name, size.bytes), size.name+"_human:"+humanBytes(size.bytes))
	}
	return lines
}

// humanBytes writes a size as Redis does, for example 1.50M.
func humanBytes(n uint64) string {
	if n < 1<<10 {
		return fmt.Sprintf("%dB", n)
	}
	size := float64(n) / (1 << 10)
	unit := 0
	for size >= 1<<10 && unit < 4 {
		size /= 1 << 10
		unit++
	}
	return fmt.Sprintf("%.2f%c", size, "KMGTP"[unit])
}

func persistenceLines(s *Server) []string {
	return []string{fmt.Sprintf("rdb_last_save_time:%d", s.now().Unix())}
}

func statsLines(s *Server) []string {
	stats := s.Stats()
	pubsubStats := s.pubsub.Stats()
	trackedKeys, trackedPrefixes := s.trackers.Size()
	now := time.Now()
	kbps := func(r *rate) float64 { return float64(r.current(now)) / 1024 }
	return []string{
		fmt.Sprintf("total_connections_received:%d", stats.Connections),
		fmt.Sprintf("total_commands_processed:%d", stats.Commands),
		fmt.Sprintf("instantaneous_ops_per_sec:%d", s.stats.commands.current(now)),
		fmt.Sprintf("total_net_input_bytes:%d", s.stats.received.total.Load()),
		fmt.Sprintf("total_net_output_bytes:%d", s.stats.sent.total.Load()),
		fmt.Sprintf("instantaneous_input_kbps:%.2f", kbps(&s.stats.received)),
		fmt.Sprintf("instantaneous_output_kbps:%.2f", kbps(&s.stats.sent)),
		fmt.Sprintf("rejected_connections:%d", stats.Rejected),
		fmt.Sprintf("keyspace_hits:%d", s.stats.hits.Load()),
		fmt.Sprintf("keyspace_misses:%d", s.stats.misses.Load()),
		fmt.Sprintf("pubsub_channels:%d", pubsubStats.Channels),
		fmt.Sprintf("pubsub_patterns:%d", pubsubStats.Patterns),
		fmt.Sprintf("pubsubshard_channels:%d", pubsubStats.ShardChannels),
		fmt.Sprintf("tracking_total_keys:%d", trackedKeys),
		fmt.Sprintf("tracking_total_prefixes:%d", trackedPrefixes),
		fmt.Sprintf("total_error_replies:%d", s.stats.errors.count()),
		fmt.Sprintf("flotilla_protocol_errors:%d", stats.ProtocolErrors),
	}
}

func cpuLines(*Server) []string {
	user, system, _ := process.Usage()
	return []string{fmt.Sprintf("used_cpu_sys:%.6f", system.Seconds()), fmt.Sprintf("used_cpu_user:%.6f", user.Seconds())}
}

func replicationLines(s *Server) []string {
	info := s.options.Backend.Identity()
	return []string{"role:master", "connected_slaves:0", "master_failover_state:no-failover", "master_replid:" + finder.RunID(info.ClusterID, info.NodeID),
		fmt.Sprintf("repl_backlog_size:%d", s.settings.number(backlogSetting))}
}

func clusterLines(*Server) []string { return []string{"cluster_enabled:0"} }

// keyspaceLines reports the key counts of the cluster or, if topology is not nil, this node's share of them.
func keyspaceLines(s *Server, topology *finder.Topology) []string {
	info := s.options.Backend.Info()
	keys := [keyname.DatabaseCount]int64{info.Keys}
	for db := 1; db < len(keys); db++ {
		keys[db] = info.Others[db]
		keys[0] -= keys[db]
	}
	var lines []string
	for db, n := range keys {
		expiring := min(info.Expiring[db], n)
		if topology != nil && n > 0 {
			from, to := topology.OwnRange(int(n))
			// Round so that the shares of all nodes add up to the total, and no node has more expiring keys than keys.
			expiringAmong := func(keyCount int) int64 { return int64(math.Round(float64(keyCount) * float64(expiring) / float64(n))) }
			expiring = expiringAmong(to) - expiringAmong(from)
			n = int64(to - from)
		}
		if n > 0 {
			lines = append(lines, fmt.Sprintf("db%d:keys=%d,expires=%d,avg_ttl=0", db, n, expiring))
		}
	}
	return lines
}

func commandStatsLines(s *Server) (lines []string) {
	s.commands.forEach(func(c *command) {
		count := c.calls.sinceReset()
		if n, micros := count.All(), count.Time.Microseconds(); n > 0 {
			lines = append(lines, fmt.Sprintf("cmdstat_%s:calls=%d,usec=%d,usec_per_call=%.2f,rejected_calls=0,failed_calls=%d",
				c.Name, n, micros, float64(micros)/float64(n), count.Wrong+count.Failed))
		}
	})
	return lines
}

func errorStatsLines(s *Server) (lines []string) {
	e := &s.stats.errors
	e.mu.Lock()
	defer e.mu.Unlock()
	for code, n := range e.byCode {
		lines = append(lines, fmt.Sprintf("errorstat_%s:count=%d", code, n))
	}
	slices.Sort(lines)
	return lines
}

// usedMemory returns the bytes of objects on the heap, all memory that the node has from the system now, and the most
// that it has had.
func usedMemory() (heapBytes, totalBytes, peakBytes uint64) {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(sample)
	totalBytes = sample[1].Value.Uint64() - sample[2].Value.Uint64()
	_, _, peakBytes = process.Usage()
	return sample[0].Value.Uint64(), totalBytes, max(peakBytes, totalBytes)
}
