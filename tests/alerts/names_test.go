package alerts

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// releasedMetricsFile lists the metrics that tests/compat finds at a node with TLS.
const releasedMetricsFile = "../compat/v0_8/metrics.txt"

// rareMetrics are metrics that a node has only in a state that is hard to reach here.
const rareMetrics = "flotilla_transactions_wait_seconds flotilla_tls_expiry_timestamp_seconds flotilla_archive_overdue_seconds " +
	"flotilla_etcd_calls_total flotilla_etcd_call_seconds"

// TestMetricsExist checks that a node exports every metric that the rules, the dashboard and the docs name.
func TestMetricsExist(t *testing.T) {
	exported := exportedMetrics(t) + read(t, releasedMetricsFile) + rareMetrics
	files := []string{rulesFile, dashboardFile, manualFile}
	for _, page := range []string{"reference/monitoring", "reference/operations", "reference/sizing", "runbooks/damage", "runbooks/troubleshooting"} {
		files = append(files, "../../docs/"+page+".md")
	}
	for _, file := range files {
		names := metricsIn(t, file)
		if len(names) == 0 {
			t.Errorf("%s names no metrics", file)
		}
		for _, name := range names {
			if !regexp.MustCompile(`\b` + name + `\b`).MatchString(exported) {
				t.Errorf("%s names %s, which no node exports", file, name)
			}
		}
	}
}

// exportedMetrics starts two nodes, and returns the response of one to GET /metrics.
func exportedMetrics(t *testing.T) (metricsText string) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(2, cluster.Shape{Shards: 4, Groups: 1, Replicas: 1})
		time.Sleep(5 * time.Second) // The nodes measure their round trip.
		_, metricsText = c.HTTPGet(0, "/metrics")
	})
	return metricsText
}

// TestRunbooks checks that every alert leads to a section of the manual that names it. The rules of earlier releases
// link to the same URLs, so these sections must keep their pages and titles.
func TestRunbooks(t *testing.T) {
	sections := make(map[string]string) // by URL
	for _, page := range []string{"docs/monitoring.md", "docs/damage.md"} {
		for _, section := range strings.Split(read(t, "../../"+page), "\n### ")[1:] {
			title, text, _ := strings.Cut(section, "\n")
			anchor := strings.ReplaceAll(strings.ToLower(title), " ", "-")
			sections["https://github.com/flotilla-kv/flotilla/blob/main/"+page+"#"+anchor] = text
		}
	}
	for _, r := range rules(t) {
		if !strings.Contains(sections[r.runbook], "`"+r.name+"`") {
			t.Errorf("the runbook of %s is %s, but no such section mentions the alert", r.name, r.runbook)
		}
	}
}

// TestDashboard checks that the dashboard is valid JSON, and that Prometheus understands its queries.
func TestDashboard(t *testing.T) {
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(read(t, dashboardFile)), &dashboard); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	b.WriteString("groups:\n  - name: dashboard\n    rules:\n")
	queries := 0
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries++
			fmt.Fprintf(&b, "      - {record: q%d, expr: %q}\n", queries, strings.ReplaceAll(target.Expr, "$__rate_interval", "1m"))
		}
	}
	if queries == 0 {
		t.Fatal("the dashboard has no queries")
	}
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("SKIPPED the dashboard's queries: needs promtool, of the Debian package prometheus")
	}
	file := filepath.Join(t.TempDir(), "rules.yml")
	if err := os.WriteFile(file, []byte(b.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(promtool, "check", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
