package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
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
				request.Limit = 0 // the limit counts lines, which are made of many events
			}
			answer, err := ask(c.Context(), g, flotillav1.ClusterClient.ListEvents, request)
			if err != nil {
				return err
			}
			if g.output == "json" {
				return writeJSON(c.OutOrStdout(), report.Each(answer.Events, report.ToEvent))
			}
			if brief {
				return printSteps(c.OutOrStdout(), c.ErrOrStderr(), stepsOf(answer.Events), limit)
			}
			return printEvents(c.OutOrStdout(), c.ErrOrStderr(), answer.Events, request)
		},
	}
	command.Flags().Uint64Var(&request.After, "after", 0, "list only events after this `ID`")
	command.Flags().Uint32Var(&request.Limit, "limit", 100, "list at most this many lines, the newest (0 means all that are kept)")
	command.Flags().BoolVar(&all, "all", false, "print every event on a line of its own")
	g.addOutputFlag(command)
	return command
}

// printEvents prints each event. If there are more, it says so on notes.
func printEvents(out, notes io.Writer, events []*flotillav1.Event, r *flotillav1.ListEventsRequest) error {
	t := newTable(out, "id", "time", "decision", "kind", "subject", "user", "reason")
	for _, e := range events {
		t.row(e.Id, e.Time, named(e.Decision), e.Kind, report.SubjectText(e), author(e.User), e.Reason)
	}
	if err := t.flush(); err != nil {
		return err
	}
	if len(events) > 0 && len(events) == int(r.Limit) && events[0].Id > r.After+1 {
		fmt.Fprintf(notes, "flotilla: only the newest %d events are shown; see --limit\n", len(events))
	}
	return nil
}

// author returns the user of an event, or a dash if it was no order.
func author(user string) string { return cmp.Or(user, "-") }

// step joins the events of one kind that belong to the same decision. An event without a
// decision is a step of its own.
type step struct {
	kind     string
	decision uint64
	user     string // who gave the order
	latest   *flotillav1.Event
	subjects []string
	reasons  [][]string // of each event, split at ": "
	begun    int
	ended    map[string]int // by outcome
}

// outcomes lists the endings of the kinds of events that end an operation or a move.
var outcomes = [...]string{"done", "refused", "cancelled", "forgotten", "failed"}

// stepUnderWay is the ending of the kind of an event in the middle of a move.
const stepUnderWay = "served"

// kindOf splits the kind of an event into the kind of its operation and the outcome. The
// outcome is "" if the operation began.
func kindOf(e *flotillav1.Event) (kind, outcome string) {
	for _, o := range append(outcomes[:], stepUnderWay) {
		if kind, ended := strings.CutSuffix(e.Kind, "-"+o); ended && e.Operation != 0 {
			return kind, o
		}
	}
	return e.Kind, ""
}

// stepsOf joins events, sorted by age, into steps. Steps are sorted by their latest event.
func stepsOf(events []*flotillav1.Event) []*step {
	type key struct {
		decision uint64
		kind     string
	}
	open := make(map[key]*step)
	var steps []*step
	for _, e := range events {
		kind, outcome := kindOf(e)
		s := open[key{e.Decision, kind}]
		if s == nil || e.Decision == 0 {
			s = &step{kind: kind, decision: e.Decision, ended: make(map[string]int)}
			open[key{e.Decision, kind}] = s
			steps = append(steps, s)
		}
		s.latest, s.user = e, cmp.Or(s.user, e.User)
		if outcome != "" {
			s.ended[outcome]++
		}
		if outcome == "" || s.begun == 0 { // the event of the beginning may be too old to be kept
			s.subjects = append(s.subjects, report.SubjectText(e))
			s.reasons = append(s.reasons, strings.Split(e.Reason, ": "))
		}
		if outcome == "" {
			s.begun++
		}
	}
	slices.SortFunc(steps, func(a, b *step) int { return cmp.Compare(a.latest.Id, b.latest.Id) })
	return steps
}

// subject names what the step was about, or counts it if there are several.
func (s *step) subject() string {
	subjects := slices.Compact(slices.Sorted(slices.Values(s.subjects)))
	if len(subjects) == 1 {
		return subjects[0]
	}
	what, _, _ := strings.Cut(subjects[0], " ")
	return fmt.Sprintf("%d %ss", len(subjects), what)
}

// outcome counts how the operations of a step ended.
func (s *step) outcome() string {
	var parts []string
	left := s.begun
	for _, o := range outcomes {
		if n := s.ended[o]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, o))
			left -= n
		}
	}
	if left > 0 && (len(parts) > 0 || s.kind == "move") { // not every kind has an event for its end
		parts = append(parts, fmt.Sprintf("%d under way", left))
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

// reason returns the common ending of the reasons of all events, or the first reason if
// they have nothing in common.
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

// printSteps prints the newest steps. If there are more, it says so on notes.
func printSteps(out, notes io.Writer, steps []*step, limit int) error {
	older := 0
	if limit > 0 {
		older = max(0, len(steps)-limit)
	}
	t := newTable(out, "id", "time", "decision", "kind", "subject", "outcome", "user", "reason")
	for _, s := range steps[older:] {
		t.row(s.latest.Id, s.latest.Time, named(s.decision), s.kind, s.subject(), s.outcome(), author(s.user), s.reason())
	}
	if err := t.flush(); err != nil {
		return err
	}
	if older > 0 {
		fmt.Fprintf(notes, "flotilla: %d older lines are not shown; see --limit\n", older)
	}
	return nil
}
