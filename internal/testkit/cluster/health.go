package cluster

import (
	"bufio"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// WaitForConcern waits until the cluster reports a concern of the given kind and level. A concern is something in the
// cluster's state that an operator should know of. It must appear in three places: in report.Judge's result for the
// status, on the web page, and in the metric flotilla_concerns. The config group must have a leader, and the cluster
// must not use TLS.
func (c *Cluster) WaitForConcern(kind concern.Kind, level report.Level) {
	c.t.Helper()
	hasConcern := func(concerns []report.Concern) bool {
		return slices.ContainsFunc(concerns, func(candidate report.Concern) bool { return candidate.Kind == kind && candidate.Level == level })
	}
	wait.NoError(c.t, func() error {
		time.Sleep(time.Second)
		leader := c.Leader(uint64(raft.ConfigGroup))
		statusConcerns := report.Judge(c.Status(), time.Now()).Concerns
		pageConcerns, err := c.concernsOnPage(leader)
		if err != nil || !hasConcern(statusConcerns) || !hasConcern(pageConcerns) {
			return fmt.Errorf("the status has %v and the page has %v (error: %v), want the %s %s", statusConcerns, pageConcerns, err, level, kind)
		}
		if series := fmt.Sprintf("flotilla_concerns{kind=%q}", kind); c.Metric(leader, series) == 0 {
			return fmt.Errorf("%s is 0", series)
		}
		return nil
	})
}

// concernsOnPage returns the concerns in the first state that a node sends to its web page.
func (c *Cluster) concernsOnPage(i int) ([]report.Concern, error) {
	response, err := c.HTTPClient(nil).Get("http://" + c.HTTP(i) + "/console/live")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	for lines := bufio.NewReader(response.Body); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return nil, err
		}
		if data, found := strings.CutPrefix(line, "data: "); found {
			var state struct {
				Health struct{ Problems []report.Concern }
			}
			err := json.Unmarshal([]byte(data), &state)
			return state.Health.Problems, err
		}
	}
}
