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
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// evalTime is when the rules are evaluated, counted from the start of the series. By then every alert has had time to fire.
const evalTime = 40 * time.Minute

// scenario is a cluster of three nodes, both as a status and as the metrics of a node. Each metric has one value
// per minute.
type scenario struct {
	*flotillav1.ClusterStatus
	vitals *flotillav1.Vitals
	series map[string]string
}

func newScenario() *scenario {
	s := &scenario{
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

// gauge sets a metric to a constant value, and returns that value. A space and labels may follow the metric's name.
func (s *scenario) gauge(metric string, value float64) uint64 {
	s.series[metric] = fmt.Sprintf("%f+0x60", value)
	return uint64(max(0, value))
}

// counter sets a metric that rises at a constant rate, and returns its increase over the period.
func (s *scenario) counter(metric string, perSecond float64, period time.Duration) uint64 {
	s.series[metric] = fmt.Sprintf("0+%fx60", 60*perSecond)
	return uint64(perSecond * period.Seconds())
}

// histogram sets a metric with 100 events per second, of which slowPerSecond take slightly longer than the limit.
func (s *scenario) histogram(metric string, limit time.Duration, slowPerSecond float64) (all, slow uint64) {
	fast := s.counter(fmt.Sprintf(`%s kind="read",le="%g"`, metric, limit.Seconds()), 100-slowPerSecond, concern.LongPeriod)
	s.counter(fmt.Sprintf(`%s kind="read",le="%g"`, metric, 1.01*limit.Seconds()), 100 /* perSecond */, 0 /* period */)
	all = s.counter(metric+` kind="read",le="+Inf"`, 100, concern.LongPeriod)
	return all, all - fast
}

// thresholds lists the kinds of concerns that have a threshold. A concern is a problem that flotilla status reports. Each row
// has a function that changes a scenario, so that it is x times as bad as the threshold.
var thresholds = []struct {
	kind concern.Kind
	set  func(s *scenario, x float64)
}{
	{concern.RequestsFail, func(s *scenario, x float64) {
		s.vitals.Recent.Requests = s.counter("client_request_seconds_count", 100, concern.ShortPeriod)
		s.vitals.Recent.FailedRequests = s.counter(`client_request_errors_total cause="cluster"`, x, concern.ShortPeriod)
	}},
	{concern.RequestsFail, func(s *scenario, x float64) {
		s.vitals.Recent.Requests = s.counter("client_request_seconds_count", 0.5, concern.ShortPeriod)
		s.vitals.Recent.FailedRequests = s.counter(`client_request_errors_total cause="cluster"`, x/10, concern.ShortPeriod)
	}},
	{concern.RequestsSlow, func(s *scenario, x float64) {
		s.vitals.Recent.ReadsAndWrites, s.vitals.Recent.SlowReadsAndWrites = s.histogram("client_request_seconds_bucket", concern.SlowRequest, x)
	}},
	{concern.DiskSlow, func(s *scenario, x float64) {
		s.vitals.Recent.Syncs, s.vitals.Recent.SlowSyncs = s.histogram("log_sync_seconds_bucket", concern.SlowSync, 50*x)
	}},
	{concern.Overloaded, func(s *scenario, x float64) {
		s.vitals.Recent.BusyRefusals = s.counter("proposals_busy_total", x, concern.LongPeriod)
	}},
	{concern.MemoryShort, func(s *scenario, x float64) {
		s.vitals.Recent.MemoryRefusals = s.counter("admission_refusals_total", x/10, concern.ShortPeriod)
	}},
	{concern.MemoryShort, func(s *scenario, x float64) {
		s.vitals.MemoryLimitBytes = s.gauge("memory_limit_bytes", 1000)
		s.vitals.MemoryReservedBytes = s.gauge("memory_reserved_bytes", 200*x)
	}},
	{concern.DiskSpaceLow, func(s *scenario, x float64) {
		s.Nodes[0].DiskTotal = 1000
		s.Nodes[0].DiskReserve = s.gauge("disk_reserve_bytes", 100)
		s.Nodes[0].DiskFree = s.gauge("disk_free_bytes", 200/x)
	}},
	{concern.DiskSpaceLow, func(s *scenario, x float64) {
		s.Nodes[0].DiskTotal = s.gauge("disk_size_bytes", 100e9)
		s.Nodes[0].DiskReserve = s.gauge("disk_reserve_bytes", 512<<20)
		s.Nodes[0].DiskFree = s.gauge("disk_free_bytes", 10e9/x)
	}},
	{concern.TransactionsWait, func(s *scenario, x float64) {
		s.gauge("transactions_wait_seconds", 5*x)
		s.TxnWaits = []*flotillav1.TxnWait{{LongestMs: int64(5000 * x)}}
	}},
	{concern.CertificateExpires, func(s *scenario, x float64) {
		s.vitals.CertificateExpiresMs = 1000 * int64(s.gauge("tls_expiry_timestamp_seconds", 14*86400/x))
	}},
	{concern.ArchiveLate, func(s *scenario, x float64) {
		s.vitals.ArchivesOverdueMs = map[string]int64{"/a": 1000 * int64(s.gauge("archive_overdue_seconds", 180*x))}
	}},
	{concern.SourceLag, func(s *scenario, x float64) {
		now := evalTime.Milliseconds()
		s.Groups[1].Closure = &flotillav1.Closure{Reported: now, Reached: now - 1000*int64(s.gauge("source_lag_seconds", 60*x))}
	}},
}

// faults has a function that causes the concern, for each kind that has no threshold.
var faults = map[concern.Kind]func(*scenario){
	concern.NodeDown: func(s *scenario) {
		s.Nodes[2].Node.State = "down"
		s.gauge("nodes_down", 1)
	},
	concern.NoQuorum: func(s *scenario) {
		s.Groups[1] = &flotillav1.GroupStatus{Id: 2, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 9}}}
		s.gauge("groups_without_quorum", 1)
	},
	concern.NoLeader: func(s *scenario) {
		s.Groups[1].LeaderNode = 0
		s.gauge("groups_without_leader", 1)
		s.gauge("groups_without_quorum", 0)
	},
	concern.FewCopies: func(s *scenario) { s.Groups[1].Replicas[2].MatchLag = 5000 },
	concern.LastCopy: func(s *scenario) {
		s.Groups[1].Replicas = s.Groups[1].Replicas[:1]
		s.gauge("groups_with_last_copy", 1)
	},
	concern.WeakZone: func(s *scenario) {
		s.Nodes[2].Node.Zone = "1"
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 4, State: "up", Zone: "3"}})
	},
	concern.BeyondRepair: func(s *scenario) {
		s.Verification = &flotillav1.Verification{Losses: []*flotillav1.Loss{{Group: 2}}}
		s.gauge("groups_beyond_repair", 1)
	},
	concern.EtcdNearlyFull: func(s *scenario) {
		s.Groups[1].Size = &flotillav1.GroupSize{NearlyFullEtcds: 1, FullestEtcds: []*flotillav1.EtcdSize{{Name: "a", Bytes: 9, MaxBytes: 10}}}
	},
	concern.NoZone:             func(s *scenario) { s.Nodes[0].Node.Zone = "" },
	concern.NotReady:           func(s *scenario) { s.Nodes[0].NotReady = []string{"the shard map"} },
	concern.CannotRestart:      func(s *scenario) { s.vitals.CertificateExpiresMs = 1 },
	concern.ConnectionsRefused: func(s *scenario) { s.vitals.Recent.ConnectionRefusals = 1 },
	concern.MemoryShort: func(s *scenario) {
		s.vitals.MemoryWaitMs = evalTime.Milliseconds() * int64(s.gauge("memory_waiters", 1))
	},
	concern.WritesRefused: func(s *scenario) {
		s.vitals.Recent.SpaceRefusals = s.counter("writes_refused_no_space_total", 1, time.Second)
	},
	concern.Standstill:  func(s *scenario) { s.vitals.Recent.Standstills = s.counter("standstills_total", 1, time.Second) },
	concern.DamageFound: func(s *scenario) { s.vitals.Recent.DamageFindings = s.counter("damage_found_total", 1, time.Second) },
}

// reportedKinds has the kinds of concerns that nodes detect themselves. It maps each to the metric that shows the same
// fault, or to "" if there is none.
var reportedKinds = map[concern.Kind]string{
	concern.ClockWrong: "clock_offset_seconds", concern.NodeOnProbation: "nodes_on_probation", concern.MoveHeld: "moves_held",
	concern.DamageNotRepaired: "replicas_damaged", concern.FileDamaged: "files_damaged", concern.ReplicasDiffered: "replicas_differed",
	concern.VerificationOverdue: "verification_overdue", concern.NodeSlow: "node_slow",
	concern.ShardsLost: "", concern.DiskFull: "", concern.MoveFailed: "", concern.CannotPlace: "", concern.CompactionsBehind: "",
	concern.ShardQuarantined: "", concern.Stalled: "",
}

// agreement collects scenarios, each as a separate Prometheus job, and the alerts that must fire for their concerns.
type agreement struct {
	t              *testing.T
	evalTime       time.Duration
	jobs           int
	series, alerts strings.Builder
}

// add builds a scenario with the function change, and checks whether report.Judge finds a concern of the given kind in
// it. It also records the scenario's metrics and expected alerts for promtool.
func (a *agreement) add(kind concern.Kind, want bool, change func(*scenario)) {
	s := newScenario()
	change(s)
	health := report.Judge(s.ClusterStatus, time.UnixMilli(a.evalTime.Milliseconds()))
	if hasConcern := len(health.ConcernsOfKind(kind)) > 0; hasConcern != want {
		a.t.Errorf("want %s: %t, but the concerns are %v", kind, want, health.Concerns)
	}
	a.jobs++
	job := fmt.Sprintf(`job="%d-%s"`, a.jobs, kind)
	for _, k := range concern.Kinds() {
		if concerns := health.ConcernsOfKind(k); len(concerns) > 0 {
			s.gauge(fmt.Sprintf("concerns kind=%q", k), float64(len(concerns)))
			fmt.Fprintf(&a.alerts, "    - {labels: '{alertname=\"Flotilla%s\",%s}', value: 1}\n", k, job)
		}
	}
	for metric, values := range s.series {
		name, labels, _ := strings.Cut(metric, " ")
		fmt.Fprintf(&a.series, "  - {series: 'flotilla_%s{%s,%s}', values: '%s'}\n", name, job, labels, values)
	}
}

// check lets promtool confirm that exactly these alerts fire.
func (a *agreement) check(sampleInterval time.Duration) {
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
	if err := testRules(a.t, fmt.Sprintf(test, rulesPath(a.t), sampleInterval, &a.series, a.evalTime, &a.alerts)); err != nil {
		a.t.Error(err)
	}
}

// TestAlertsAgreeWithTheJudgement checks that, in a lasting state, an alert fires if and only if status --check reports the
// concern of the same name.
func TestAlertsAgreeWithTheJudgement(t *testing.T) {
	a, isCovered := &agreement{t: t, evalTime: evalTime}, map[concern.Kind]bool{concern.BackupOld: true}
	for _, threshold := range thresholds {
		isCovered[threshold.kind] = true
		a.add(threshold.kind, false /* want */, func(s *scenario) { threshold.set(s, 0.95) })
		a.add(threshold.kind, true /* want */, func(s *scenario) { threshold.set(s, 1.1) })
	}
	for kind, set := range faults {
		isCovered[kind] = true
		a.add(kind, true /* want */, set)
	}
	// With one node down, every majority includes the node whose disk is full.
	a.add(concern.WritesRefused, true /* want */, func(s *scenario) {
		faults[concern.NodeDown](s)
		s.Nodes[0].DiskTotal, s.Nodes[0].DiskReserve = 1000, 100
	})
	for kind, metric := range reportedKinds {
		isCovered[kind] = true
		a.add(kind, true /* want */, func(s *scenario) {
			s.Health.Concerns = kind.Warnings("text")
			s.gauge(cmp.Or(metric, "groups"), 1)
		})
	}
	for _, r := range rules(t) {
		if !isCovered[concern.Kind(strings.TrimPrefix(r.name, "Flotilla"))] && r.name != "FlotillaSilent" { // FlotillaSilent has no concern: no node responds.
			t.Errorf("no scenario covers the alert %s", r.name)
		}
	}
	if len(isCovered) != len(concern.Kinds()) {
		t.Errorf("%d of %d kinds of concerns have a scenario, want all", len(isCovered), len(concern.Kinds()))
	}
	a.check(time.Minute)

	a = &agreement{t: t, evalTime: 30 * time.Hour}
	// At hour 30, a backup from hour 3.9 is just over 26 hours old, and one from hour 4.1 just under.
	for hour, isOld := range map[float64]bool{3.9: true, 4.1: false} {
		a.add(concern.BackupOld, isOld, func(s *scenario) { s.Groups[1].BackedUp = 1000 * int64(s.gauge("backup_timestamp_seconds", 3600*hour)) })
	}
	a.check(time.Hour)
}

// troubleshooting returns the section "Symptoms" of docs/runbooks/troubleshooting.md.
func troubleshooting(t *testing.T) string {
	_, text, _ := strings.Cut(read(t, "../../docs/runbooks/troubleshooting.md"), "\n## Symptoms")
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
		if !strings.Contains(tests.String(), ".WaitForConcern"+call) && !strings.Contains(tests.String(), ".awaitConcern"+call) {
			t.Errorf("no test calls WaitForConcern or awaitConcern for %s", alert[0])
		}
	}
}

// TestTroubleshootingNamesAlerts checks that each problem in the troubleshooting section names the alert that it raises. The
// introduction of a table may name one alert for all its rows.
func TestTroubleshootingNamesAlerts(t *testing.T) {
	text := troubleshooting(t)
	namesAlert := func(text string) bool {
		return strings.Contains(text, "| none |") ||
			slices.ContainsFunc(concern.Kinds(), func(k concern.Kind) bool { return strings.Contains(text, "`Flotilla"+string(k)+"`") })
	}
	for _, section := range strings.Split(text, "\n### ")[1:] {
		intro, _, hasTable := strings.Cut(section, "\n|")
		for line := range strings.Lines(section) {
			isTableRow := strings.HasPrefix(line, "| ") && !strings.Contains(line, "| cause |")
			isRow := strings.HasPrefix(line, "- **") || isTableRow
			if isRow && !namesAlert(line) && !(hasTable && namesAlert(intro)) {
				t.Errorf("no alert is named for %s", line)
			}
		}
	}
}
