package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newEventsCommand(g *globals) *cobra.Command {
	request := new(flotillav1.ListEventsRequest)
	var all bool
	command := &cobra.Command{
		Use:   "events",
		Short: "List the decisions of the cluster with their reasons",
		Long: `List the changes that operators requested and the decisions of the planner,
with their reasons, newest last. A line may stand for many similar events, for
example all moves of one decision; OUTCOME counts how they ended. With --all or
-o json, every event is listed. USER is who gave an order.

For more about one decision, run "flotilla explain decision" with the number in
the DECISION column.`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			limit := int(request.Limit)
			brief := !all && g.output != "json"
			if brief {
				request.Limit = 0 // The limit counts lines, and one line may stand for many events.
			}
			response, err := admin.Call(c.Context(), &g.cluster, flotillav1.ClusterClient.ListEvents, request)
			if err != nil {
				return err
			}
			if g.output == "json" {
				return writeJSON(c.OutOrStdout(), report.Each(response.Events, report.ToEvent))
			}
			if brief {
				return printSteps(c.OutOrStdout(), c.ErrOrStderr(), stepsOf(response.Events), limit)
			}
			return printEvents(c.OutOrStdout(), c.ErrOrStderr(), response.Events, request)
		},
	}
	command.Flags().Uint64Var(&request.After, "after", 0, "list only events after this `ID`")
	command.Flags().Uint32Var(&request.Limit, "limit", 100, "list at most this many lines, the newest (0 means all that are kept)")
	command.Flags().BoolVar(&all, "all", false, "print every event on a line of its own")
	g.addOutputFlag(command)
	return command
}

// printEvents prints one line for each event. If the limit cut off older events, it says so on stderr.
func printEvents(out, stderr io.Writer, events []*flotillav1.Event, r *flotillav1.ListEventsRequest) error {
	t := newTable(out, "id", "time", "decision", "kind", "subject", "user", "reason")
	for _, e := range events {
		t.row(e.Id, e.Time, idText(e.Decision), e.Kind, report.SubjectText(e), author(e.User), e.Reason)
	}
	if err := t.flush(); err != nil {
		return err
	}
	if len(events) > 0 && len(events) == int(r.Limit) && events[0].Id > r.After+1 {
		fmt.Fprintf(stderr, "flotilla: only the newest %d events are shown; see --limit\n", len(events))
	}
	return nil
}

// author returns the user of an event, or a dash if no user caused the event.
func author(user string) string { return cmp.Or(user, "-") }

// step groups the events of one kind that belong to the same decision. An event without a decision is a step by
// itself.
type step struct {
	kind     string
	decision uint64
	// user is the user who requested the change.
	user     string
	latest   *flotillav1.Event
	subjects []string
	// reasons holds each event's reason, split at ": ".
	reasons    [][]string
	begunCount int
	// ended counts the finished operations by outcome.
	ended map[string]int
}

// outcomes lists the suffixes of the event kinds that end an operation or a move.
var outcomes = [...]string{"done", "refused", "cancelled", "forgotten", "failed"}

// inProgressSuffix is the suffix of the event kind that is recorded in the middle of a move.
const inProgressSuffix = "served"

// kindOf splits an event's kind into the operation and its outcome. The outcome is "" for the event that starts an
// operation.
func kindOf(e *flotillav1.Event) (kind, outcome string) {
	for _, o := range append(outcomes[:], inProgressSuffix) {
		if kind, ended := strings.CutSuffix(e.Kind, "-"+o); ended && e.Operation != 0 {
			return kind, o
		}
	}
	return e.Kind, ""
}

// stepsOf groups events into steps. The events must be sorted oldest first. The steps are sorted by their latest
// event.
func stepsOf(events []*flotillav1.Event) []*step {
	type key struct {
		decision uint64
		kind     string
	}
	stepByKey := make(map[key]*step)
	var steps []*step
	for _, e := range events {
		kind, outcome := kindOf(e)
		s := stepByKey[key{e.Decision, kind}]
		if s == nil || e.Decision == 0 {
			s = &step{kind: kind, decision: e.Decision, ended: make(map[string]int)}
			stepByKey[key{e.Decision, kind}] = s
			steps = append(steps, s)
		}
		s.latest = e
		s.user = cmp.Or(s.user, e.User)
		if outcome != "" {
			s.ended[outcome]++
		}
		if outcome == "" || s.begunCount == 0 { // The start event may be too old to have been kept.
			s.subjects = append(s.subjects, report.SubjectText(e))
			s.reasons = append(s.reasons, strings.Split(e.Reason, ": "))
		}
		if outcome == "" {
			s.begunCount++
		}
	}
	slices.SortFunc(steps, func(a, b *step) int { return cmp.Compare(a.latest.Id, b.latest.Id) })
	return steps
}

// subject returns the subject of the step, or the number of subjects if there are several.
func (s *step) subject() string {
	subjects := slices.Compact(slices.Sorted(slices.Values(s.subjects)))
	if len(subjects) == 1 {
		return subjects[0]
	}
	noun, _, _ := strings.Cut(subjects[0], " ")
	return fmt.Sprintf("%d %ss", len(subjects), noun)
}

// outcome counts how the operations of a step ended.
func (s *step) outcome() string {
	var parts []string
	left := s.begunCount
	for _, o := range outcomes {
		if n := s.ended[o]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, o))
			left -= n
		}
	}
	if left > 0 && (len(parts) > 0 || s.kind == "move") { // Some kinds of operations have no end event.
		parts = append(parts, fmt.Sprintf("%d under way", left))
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

// reason returns the common suffix of the events' reasons, or the first reason if there is none.
func (s *step) reason() string {
	first := s.reasons[0]
	common := len(first)
	for _, other := range s.reasons[1:] {
		same := 0
		for same < min(common, len(other)) && first[len(first)-1-same] == other[len(other)-1-same] {
			same++
		}
		common = same
	}
	if common == 0 {
		return strings.Join(first, ": ") + "; ..."
	}
	return strings.Join(first[len(first)-common:], ": ")
}

// printSteps prints the newest steps. If the limit cuts off older ones, it says so on stderr.
func printSteps(out, stderr io.Writer, steps []*step, limit int) error {
	omitted := 0
	if limit > 0 {
		omitted = max(0, len(steps)-limit)
	}
	t := newTable(out, "id", "time", "decision", "kind", "subject", "outcome", "user", "reason")
	for _, s := range steps[omitted:] {
		t.row(s.latest.Id, s.latest.Time, idText(s.decision), s.kind, s.subject(), s.outcome(), author(s.user), s.reason())
	}
	if err := t.flush(); err != nil {
		return err
	}
	if omitted > 0 {
		fmt.Fprintf(stderr, "flotilla: %d older lines are not shown; see --limit\n", omitted)
	}
	return nil
}
