package alerts

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// judgedAt is later than any alert waits.
const judgedAt = 40 * time.Minute

// scene is a cluster of three nodes, both as a status and as the metrics of a node. These have a value for each minute.
type scene struct {
	*flotillav1.ClusterStatus
	vitals *flotillav1.Vitals
	series map[string]string
}

func newScene() *scene {
	s := &scene{
		ClusterStatus: &flotillav1.ClusterStatus{Replicas: 3, Level: 5, Health: new(flotillav1.HealthFacts)},
		vitals:        &flotillav1.Vitals{Recent: new(flotillav1.RecentCounts)},
		series:        make(map[string]string),
	}
	for id := uint64(1); id <= 3; id++ {
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id, State: "up", Zone: fmt.Sprint(id)}})
		s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: id, LeaderNode: 1, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}, {NodeId: 3}}})
	}
	s.Nodes[0].Vitals = s.vitals
	s.gauge("groups", 3)
	return s
}

// gauge sets a metric, whose name may be followed by a space and labels. It returns the value.
func (s *scene) gauge(metric string, value float64) uint64 {
	s.series[metric] = fmt.Sprintf("%f+0x60", value)
	return uint64(max(0, value))
}

// counter lets a metric rise, and returns by how much it rises in a period.
func (s *scene) counter(metric string, perSecond float64, period time.Duration) uint64 {
	s.series[metric] = fmt.Sprintf("0+%fx60", 60*perSecond)
	return uint64(perSecond * period.Seconds())
}

// histogram has 100 events a second, of which some take just longer than limit.
func (s *scene) histogram(metric string, limit time.Duration, slowPerSecond float64) (all, slow uint64) {
	fast := s.counter(fmt.Sprintf(`%s kind="read",le="%g"`, metric, limit.Seconds()), 100-slowPerSecond, concern.LongPeriod)
	s.counter(fmt.Sprintf(`%s kind="read",le="%g"`, metric, 1.01*limit.Seconds()), 100, 0)
	all = s.counter(metric+` kind="read",le="+Inf"`, 100, concern.LongPeriod)
	return all, all - fast
}

// limits make a scene x times as bad as the limit of a kind.
var limits = []struct {
	kind concern.Kind
	set  func(s *scene, x float64)
}{
	{concern.RequestsFail, func(s *scene, x float64) {
		s.vitals.Recent.Requests = s.counter("client_request_seconds_count", 100, concern.ShortPeriod)
		s.vitals.Recent.FailedRequests = s.counter(`client_request_errors_total cause="cluster"`, x, concern.ShortPeriod)
	}},
	{concern.RequestsSlow, func(s *scene, x float64) {
		s.vitals.Recent.ReadsAndWrites, s.vitals.Recent.SlowReadsAndWrites = s.histogram("client_request_seconds_bucket", concern.SlowRequest, x)
	}},
	{concern.DiskSlow, func(s *scene, x float64) {
		s.vitals.Recent.Syncs, s.vitals.Recent.SlowSyncs = s.histogram("log_sync_seconds_bucket", concern.SlowSync, 50*x)
	}},
	{concern.Overloaded, func(s *scene, x float64) {
		s.vitals.Recent.BusyRefusals = s.counter("proposals_busy_total", x, concern.LongPeriod)
	}},
	{concern.MemoryShort, func(s *scene, x float64) {
		s.vitals.Recent.MemoryRefusals = s.counter("admission_refusals_total", x/10, concern.ShortPeriod)
	}},
	{concern.MemoryShort, func(s *scene, x float64) {
		s.vitals.MemoryLimitBytes = s.gauge("memory_limit_bytes", 1000)
		s.vitals.MemoryReservedBytes = s.gauge("memory_reserved_bytes", 200*x)
	}},
	{concern.DiskSpaceLow, func(s *scene, x float64) {
		s.Nodes[0].DiskTotal = 1000
		s.Nodes[0].DiskReserve = s.gauge("disk_reserve_bytes", 100)
		s.Nodes[0].DiskFree = s.gauge("disk_free_bytes", 200/x)
	}},
	{concern.TransactionsWait, func(s *scene, x float64) {
		s.gauge("transactions_wait_seconds", 5*x)
		s.TxnWaits = []*flotillav1.TxnWait{{LongestMs: int64(5000 * x)}}
	}},
	{concern.CertificateExpires, func(s *scene, x float64) {
		s.vitals.CertificateExpiresMs = 1000 * int64(s.gauge("tls_expiry_timestamp_seconds", 14*86400/x))
	}},
	{concern.ArchiveLate, func(s *scene, x float64) {
		s.vitals.ArchivesOverdueMs = map[string]int64{"/a": 1000 * int64(s.gauge("archive_overdue_seconds", 180*x))}
	}},
	{concern.SourceLag, func(s *scene, x float64) {
		now := judgedAt.Milliseconds()
		s.Groups[1].Closure = &flotillav1.Closure{Reported: now, Reached: now - 1000*int64(s.gauge("source_lag_seconds", 60*x))}
	}},
	{concern.Stalled, func(s *scene, x float64) {
		s.Progress = &flotillav1.CopyProgress{ReplicasLeft: 1, IdleMs: int64(600_000 * x)}
	}},
}

// faults cause a concern that has no limit.
var faults = map[concern.Kind]func(*scene){
	concern.NodeDown: func(s *scene) {
		s.Nodes[2].Node.State = "down"
		s.gauge("nodes_down", 1)
	},
	concern.NoQuorum: func(s *scene) {
		s.Groups[1] = &flotillav1.GroupStatus{Id: 2, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 9}}}
		s.gauge("groups_without_quorum", 1)
	},
	concern.NoLeader: func(s *scene) {
		s.Groups[1].LeaderNode = 0
		s.gauge("groups_without_leader", 1)
		s.gauge("groups_without_quorum", 0)
	},
	concern.FewCopies: func(s *scene) { s.Groups[1].Replicas[2].MatchLag = 5000 },
	concern.LastCopy: func(s *scene) {
		s.Groups[1].Replicas = s.Groups[1].Replicas[:1]
		s.gauge("groups_with_last_copy", 1)
	},
	concern.WeakZone: func(s *scene) {
		s.Nodes[2].Node.Zone = "1"
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 4, State: "up", Zone: "3"}})
	},
	concern.BeyondRepair: func(s *scene) {
		s.Verification = &flotillav1.Verification{Losses: []*flotillav1.Loss{{Group: 2}}}
		s.gauge("groups_beyond_repair", 1)
	},
	concern.NoZone:             func(s *scene) { s.Nodes[0].Node.Zone = "" },
	concern.NotReady:           func(s *scene) { s.Nodes[0].NotReady = []string{"the shard map"} },
	concern.CannotRestart:      func(s *scene) { s.vitals.CertificateExpiresMs = 1 },
	concern.ConnectionsRefused: func(s *scene) { s.vitals.Recent.ConnectionRefusals = 1 },
	concern.MemoryShort:        func(s *scene) { s.vitals.MemoryWaitMs = judgedAt.Milliseconds() * int64(s.gauge("memory_waiters", 1)) },
	concern.WritesRefused: func(s *scene) {
		s.vitals.Recent.SpaceRefusals = s.counter("writes_refused_no_space_total", 1, time.Second)
	},
	concern.Standstill:  func(s *scene) { s.vitals.Recent.Standstills = s.counter("standstills_total", 1, time.Second) },
	concern.DamageFound: func(s *scene) { s.vitals.Recent.DamageFindings = s.counter("damage_found_total", 1, time.Second) },
}

// reported are the kinds that nodes find by themselves, each with the metric that has the same source, if there is one.
var reported = map[concern.Kind]string{
	concern.ClockWrong: "clock_offset_seconds", concern.NodeOnProbation: "nodes_on_probation", concern.MoveHeld: "moves_held",
	concern.DamageNotRepaired: "replicas_damaged", concern.FileDamaged: "files_damaged", concern.ReplicasDiffered: "replicas_differed",
	concern.VerificationOverdue: "verification_overdue",
	concern.ShardsLost:          "", concern.DiskFull: "", concern.MoveFailed: "", concern.CannotPlace: "", concern.CompactionsBehind: "",
}

// agreement collects scenes, each as a job of its own, and the alerts that their judgements call for.
type agreement struct {
	t              *testing.T
	at             time.Duration
	jobs           int
	series, alerts strings.Builder
}

// add checks whether a scene has a concern.
func (a *agreement) add(kind concern.Kind, want bool, set func(*scene)) {
	s := newScene()
	set(s)
	health := report.Judge(s.ClusterStatus, time.UnixMilli(a.at.Milliseconds()))
	if found := len(health.Of(kind)) > 0; found != want {
		a.t.Errorf("want %s: %t, but the concerns are %v", kind, want, health.Concerns)
	}
	a.jobs++
	job := fmt.Sprintf(`job="%d-%s"`, a.jobs, kind)
	for _, k := range concern.Kinds() {
		if found := health.Of(k); len(found) > 0 {
			s.gauge(fmt.Sprintf("concerns kind=%q", k), float64(len(found)))
			fmt.Fprintf(&a.alerts, "    - {labels: '{alertname=\"Flotilla%s\",%s}', value: 1}\n", k, job)
		}
	}
	for metric, values := range s.series {
		name, labels, _ := strings.Cut(metric, " ")
		fmt.Fprintf(&a.series, "  - {series: 'flotilla_%s{%s,%s}', values: '%s'}\n", name, job, labels, values)
	}
}

// check lets promtool confirm that exactly these alerts fire.
func (a *agreement) check(every time.Duration) {
	const test = `rule_files: [%q]
evaluation_interval: %s
tests:
- interval: %[2]s
  input_series:
%s
  promql_expr_test:
  - expr: group by (job, alertname) (ALERTS{alertstate="firing"})
    eval_time: %s
    exp_samples:
%s`
	if err := testRules(a.t, fmt.Sprintf(test, rulesPath(a.t), every, &a.series, a.at, &a.alerts)); err != nil {
		a.t.Error(err)
	}
}

// TestAlertsAgreeWithTheJudgement: in a lasting state, an alert fires if and only if status --check has its concern.
func TestAlertsAgreeWithTheJudgement(t *testing.T) {
	a, tried := &agreement{t: t, at: judgedAt}, map[concern.Kind]bool{concern.BackupOld: true}
	for _, l := range limits {
		tried[l.kind] = true
		a.add(l.kind, false, func(s *scene) { l.set(s, 0.95) })
		a.add(l.kind, true, func(s *scene) { l.set(s, 1.1) })
	}
	for kind, set := range faults {
		tried[kind] = true
		a.add(kind, true, set)
	}
	a.add(concern.WritesRefused, true, func(s *scene) { // No client writes, and the group needs the full disk.
		faults[concern.NodeDown](s)
		s.Nodes[0].DiskTotal, s.Nodes[0].DiskReserve = 1000, 100
	})
	for kind, metric := range reported {
		tried[kind] = true
		a.add(kind, true, func(s *scene) {
			s.Health.Concerns = kind.Warnings("text")
			s.gauge(cmp.Or(metric, "groups"), 1)
		})
	}
	for _, r := range rules(t) {
		if !tried[concern.Kind(strings.TrimPrefix(r.name, "Flotilla"))] && r.name != "FlotillaSilent" { // Then --check gets no answer.
			t.Errorf("%s is not tried", r.name)
		}
	}
	if len(tried) != len(concern.Kinds()) {
		t.Errorf("%d of %d kinds are tried", len(tried), len(concern.Kinds()))
	}
	a.check(time.Minute)

	a = &agreement{t: t, at: 30 * time.Hour}
	for hour, old := range map[float64]bool{3.9: true, 4.1: false} {
		a.add(concern.BackupOld, old, func(s *scene) { s.Groups[1].BackedUp = 1000 * int64(s.gauge("backup_timestamp_seconds", 3600*hour)) })
	}
	a.check(time.Hour)
}

// troubleshooting returns that section of the manual.
func troubleshooting(t *testing.T) string {
	_, text, _ := strings.Cut(read(t, "../../docs/operations.md"), "\n## Troubleshooting")
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}

// TestTroubleshootingIsTriedOnRunningClusters checks that for each alert of the troubleshooting tables, a test causes the
// fault in a running cluster, and compares the status, the page and the metrics.
func TestTroubleshootingIsTriedOnRunningClusters(t *testing.T) {
	var tests strings.Builder
	for _, dir := range []string{"cmd/flotilla", "node", "tests/virtual"} {
		files, _ := filepath.Glob("../../" + dir + "/*_test.go")
		for _, file := range files {
			tests.WriteString(read(t, file))
		}
	}
	for _, alert := range regexp.MustCompile("`Flotilla(\\w+)`").FindAllStringSubmatch(troubleshooting(t), -1) {
		call := "(concern." + alert[1] + ","
		if !strings.Contains(tests.String(), ".Agree"+call) && !strings.Contains(tests.String(), ".agree"+call) {
			t.Errorf("no test calls Agree for %s", alert[0])
		}
	}
}

// TestTroubleshootingNamesAlerts: each row of the manual says which alert it raises, or its section does for all rows.
func TestTroubleshootingNamesAlerts(t *testing.T) {
	text := troubleshooting(t)
	names := func(text string) bool {
		return strings.Contains(text, "| none |") ||
			slices.ContainsFunc(concern.Kinds(), func(k concern.Kind) bool { return strings.Contains(text, "`Flotilla"+string(k)+"`") })
	}
	for _, section := range strings.Split(text, "\n### ")[1:] {
		intro, _, hasTable := strings.Cut(section, "\n|")
		for line := range strings.Lines(section) {
			isRow := strings.HasPrefix(line, "- **") || strings.HasPrefix(line, "| ") && !strings.Contains(line, "| cause |")
			if isRow && !names(line) && !(hasTable && names(intro)) {
				t.Errorf("no alert is named for %s", line)
			}
		}
	}
}
