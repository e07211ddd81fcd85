package alerts

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	rulesFile     = "../../deploy/prometheus/flotilla.rules.yml"
	dashboardFile = "../../deploy/grafana/flotilla.json"
	manualFile    = "../../docs/monitoring.md"
	interval      = 5 * time.Second // The time between two values of a recording.
)

// rule is an alert in rulesFile.
type rule struct{ name, severity, runbook string }

var ruleLines = regexp.MustCompile(`(?m)^ *- alert: (\w+)$(?s:.*?)severity: (\w+)}(?s:.*?)runbook_url: (\S+)$`)

func rules(t *testing.T) (all []rule) {
	t.Helper()
	text := read(t, rulesFile)
	for _, match := range ruleLines.FindAllStringSubmatch(text, -1) {
		all = append(all, rule{match[1], match[2], match[3]})
	}
	if len(all) == 0 || len(all) != strings.Count(text, "- alert:") {
		t.Fatalf("%s has %d alerts, and %d have a severity and a runbook", rulesFile, strings.Count(text, "- alert:"), len(all))
	}
	return all
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func rulesPath(t *testing.T) string {
	file, err := filepath.Abs(rulesFile)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

// testRules runs "promtool test rules" on a test, which is given in promtool's YAML format.
func testRules(t *testing.T, test string) error {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("SKIPPED the alert rules: needs promtool, of the Debian package prometheus")
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	if err := os.WriteFile(file, []byte(test), 0o600); err != nil {
		return err
	}
	if out, err := exec.Command(promtool, "test", "rules", file).CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

// TestAlerts checks the labels, texts and delays of alerts. TestAlertsAgreeWithTheJudgement makes each alert fire.
func TestAlerts(t *testing.T) {
	all, file := rules(t), rulesPath(t)
	for i, c := range cases {
		series := c.series
		if c.recording != "" {
			series = strings.Split(strings.TrimSpace(read(t, filepath.Join("testdata", c.recording))), "\n")
		}
		sampleInterval := cmp.Or(c.sampleInterval, interval)
		var b strings.Builder
		fmt.Fprintf(&b, "rule_files: [%q]\nevaluation_interval: %s\ntests:\n  - interval: %s\n    input_series:\n", file, 3*sampleInterval, sampleInterval)
		for _, line := range series {
			name, values, _ := strings.Cut(line, "} ")
			fmt.Fprintf(&b, "      - {series: '%s}', values: '%s'}\n", name, values)
		}
		b.WriteString("    alert_rule_test:\n")
		for _, r := range all {
			fmt.Fprintf(&b, "      - eval_time: %s\n        alertname: %s\n        exp_alerts:\n", c.evalTime, r.name)
			for _, wantAlert := range c.want {
				if wantAlert.name == r.name {
					fmt.Fprintf(&b, "          - exp_labels: {severity: %s, %s}\n            exp_annotations: {summary: %q, runbook_url: %q}\n", r.severity, wantAlert.labels, wantAlert.summary, r.runbook)
				}
			}
		}
		if err := testRules(t, b.String()); err != nil {
			t.Errorf("case %d, %s at %s: %v", i+1, c.recording, c.evalTime, err)
		}
	}
}

var metricName = regexp.MustCompile(`\bflotilla_[a-z_]+[a-z]\b`)

// metricsIn returns the metrics that a file names.
func metricsIn(t *testing.T, file string) []string {
	t.Helper()
	return slices.Compact(slices.Sorted(slices.Values(metricName.FindAllString(read(t, file), -1))))
}
