//go:build browser

package browser

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// openCluster is a real cluster with the open page of its first node.
type openCluster struct {
	*processes.Cluster
	*tab
}

func open(t *testing.T, c *processes.Cluster) openCluster {
	return openCluster{c, openTab(t, "http://"+c.HTTP(0)+"/", 1440, 1500)}
}

// statusJSON has the parts of flotilla status -o json that the page shows too.
type statusJSON struct {
	Nodes []struct {
		ID   uint64
		Name string
	}
	Groups []struct {
		ID, Shards uint64
		LeaderNode uint64 `json:"leader_node"`
		Bytes      int64
	}
	Health   report.Health
	Progress *report.Progress
}

func runJSON[T any](c openCluster, args ...string) (result T) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.MustRun(append(args, "-o", "json")...)), &result); err != nil {
		c.t.Fatal(err)
	}
	return result
}

// figures has the texts that the page must show, by selector.
type figures map[string][]string

// waitAgreement waits until each panel has agreed with its command. The panels are compared one by one, because the
// figures of a busy cluster keep changing.
func (c openCluster) waitAgreement(hasConfigGroup bool) {
	c.t.Helper()
	panels := []func() figures{c.healthFigures, c.nodeFigures, c.groupFigures}
	if hasConfigGroup {
		panels = append(panels, c.queueFigures, c.eventFigures)
	}
	for _, ofCommand := range panels {
		wait.NoError(c.t, func() error {
			for selector, parts := range ofCommand() {
				// The page begins a sentence with a capital.
				if text := c.text(selector); !hasAll(strings.ToLower(text), report.ConvertAll(parts, strings.ToLower)) {
					return fmt.Errorf("%s reads %q, but the command has %q", selector, text, parts)
				}
			}
			return nil
		})
	}
}

// topLine matches what the status says about the failures that the cluster survives, and about drains.
var topLine = regexp.MustCompile(`(?m)^survives [^,:\n]*|.* drained, .*`)

func (c openCluster) healthFigures() figures {
	s := runJSON[statusJSON](c, "status")
	lines := report.ConvertAll(s.Health.Concerns, func(concern report.Concern) string { return concern.Text })
	if s.Progress != nil {
		lines = append(lines, s.Progress.Text)
	}
	top := topLine.FindAllString(c.MustRun("status"), -1)
	if len(top) == 0 && s.Health.Level != report.Problem {
		c.t.Fatal("the status does not say what the cluster survives")
	}
	lines = append(lines, top...)
	return figures{"#health": lines, fmt.Sprintf("[data-level=%s]", s.Health.Level): {"Flotilla"}}
}

func (c openCluster) nodeFigures() figures {
	want := make(figures)
	for line := range strings.Lines(c.MustRun("status")) {
		// The columns are node, name, state, zone, three addresses, leaders, replicas, stored and led.
		cells := strings.Fields(line)
		if len(cells) != 11 || !strings.HasPrefix(cells[4], "127.") {
			continue
		}
		row := fmt.Sprintf("#nodes tr[data-key='%s'] ", cells[0])
		want[row+"th"], want[row+".is"] = cells[1:2], cells[2:3]
		if cells[8] != "-" {
			want[row+".number"] = cells[8:9]
		}
		switch stored := cells[9]; stored {
		case "-":
			want[row+".disk"] = []string{"data unknown"}
		case "0B":
		default:
			number := strings.TrimRight(stored, "KMGiB")
			want[row+".disk"] = []string{" " + number + " " + stored[len(number):] + " of data"}
		}
	}
	if len(want) < 2*len(c.Nodes) {
		c.t.Fatalf("the status has only %v", want)
	}
	return want
}

func (c openCluster) groupFigures() figures {
	s, want := runJSON[statusJSON](c, "status"), make(figures)
	names := make(map[uint64]string)
	for _, n := range s.Nodes {
		names[n.ID] = n.Name
	}
	for _, g := range s.Groups {
		row := fmt.Sprintf("#groups tr[data-key='%d'] ", g.ID)
		want[row+"[data-title=Leader]"] = []string{cmp.Or(names[g.LeaderNode], "none")}
		if g.Shards == 0 {
			continue
		}
		want[row+"[data-title=Shards]"] = []string{fmt.Sprint(g.Shards)}
		want[row+"[data-title=Size]"] = []string{"unknown"}
		if g.Bytes >= 0 {
			want[row+"[data-title=Size]"] = []string{bytesize.Text(g.Bytes)}
		}
	}
	return want
}

func (c openCluster) queueFigures() figures {
	summary := "none under way"
	for line := range strings.Lines(c.MustRun("move", "list")) {
		if line = strings.TrimSpace(line); strings.HasSuffix(line, " running") || strings.HasSuffix(line, " waiting") || strings.HasSuffix(line, " forecast") {
			summary = line
		}
	}
	return figures{"#moves-say": {summary}}
}

func (c openCluster) eventFigures() figures {
	want := make(figures)
	for _, e := range runJSON[[]report.Event](c, "events", "--limit", "5") {
		want[fmt.Sprintf("#events li[data-key='%d']", e.ID)] = []string{e.Subject}
	}
	return want
}
