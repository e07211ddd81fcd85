package inspectcmd

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewEventsCommand(g *cli.Globals) *cobra.Command {
	request := new(flotillav1.ListEventsRequest)
	var all, people bool
	command := &cobra.Command{
		Use:   "events",
		Short: "List what people did, and the decisions of the cluster with their reasons",
		Long: `List the changes that operators requested and the decisions of the planner,
with their reasons, newest last. A line may stand for many similar events, for
example all moves of one decision; OUTCOME counts how they ended, and REASON
also says why some were not done. With --all or -o json, every event is listed.
USER is who requested the change.

With --people, it lists only orders and clears, such as FLUSHDB and del --prefix,
with the HOST of the client. The TIME of a clear lies just before its first
deletion: give it to "flotilla backup restore --at" as it is. Clears are sorted
by that time, and not by their ID.

For more about one decision, run "flotilla explain decision" with the number in
the DECISION column.`,
		Example: `  flotilla events --people
  flotilla events --all --limit 20`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			limit := int(request.Limit)
			isGrouped := !all && g.Output != "json"
			if isGrouped || people {
				request.Limit = 0 // The limit counts lines, not the events that the node has.
			}
			response, err := admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.ListEvents, request)
			if err != nil {
				return err
			}
			events := response.Events
			if people {
				// Events that releases up to 0.6.0 have stored only name the user.
				events = slices.DeleteFunc(events, func(e *flotillav1.Event) bool { return !e.ByPerson && e.User == "" })
				cli.SortClears(events)
			}
			switch out, stderr := c.OutOrStdout(), c.ErrOrStderr(); {
			case g.Output == "json":
				return cli.WriteJSON(out, report.ConvertAll(newest(events, limit), report.ToEvent))
			case people && all:
				return printActions(out, stderr, report.ConvertAll(events, newEventGroup), limit)
			case people:
				return printActions(out, stderr, groupEvents(events), limit)
			case all:
				return printEvents(out, stderr, events, request)
			default:
				return printEventGroups(out, stderr, groupEvents(events), limit)
			}
		},
	}
	command.Flags().Uint64Var(&request.After, "after", 0, "list only events after this `ID`")
	command.Flags().Uint32Var(&request.Limit, "limit", 100, "list at most this many lines, the newest (0 means all that are kept)")
	command.Flags().BoolVar(&all, "all", false, "print every event on a line of its own")
	command.Flags().BoolVar(&people, "people", false, "list only what people did: orders, and clears of ranges of keys")
	g.AddOutputFlag(command)
	return command
}

// printEvents prints one line for each event. If the limit cut off older events, it says so on stderr.
func printEvents(out, stderr io.Writer, events []*flotillav1.Event, r *flotillav1.ListEventsRequest) error {
	t := cli.NewTable(out, "id", "time", "decision", "kind", "subject", "user", "reason")
	for _, e := range events {
		t.Row(e.Id, e.Time, cli.IDText(e.Decision), e.Kind, report.SubjectText(e), author(e.User), report.ReasonText(e))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if len(events) > 0 && len(events) == int(r.Limit) && events[0].Id > r.After+1 {
		fmt.Fprintf(stderr, "flotilla: only the newest %d events are shown; see --limit\n", len(events))
	}
	return nil
}

// author returns the user of an event, or a dash if no user caused the event.
func author(user string) string { return cmp.Or(user, "-") }

// eventGroup holds the events of one kind that belong to the same decision. It is printed as one line. An event
// without a decision is a group by itself.
type eventGroup struct {
	kind     string
	decision uint64
	// user is who requested the change, or "" if no user did.
	user   string
	latest *flotillav1.Event
	// position is the index of the latest event in the list of all events.
	position int
	subjects []string
	// reasons holds each event's reason, split at ": ".
	reasons    [][]string
	begunCount int
	// endedByOutcome counts the finished operations by outcome.
	endedByOutcome map[string]int
	// causes has, for each outcome other than "done", the reason of the latest such event that gives one.
	causes map[string]string
}

// outcomes lists the suffixes of the event kinds that end an operation or a move, such as "done" in "move-done".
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

// groupEvents combines events into eventGroups. The events must be sorted oldest first. The groups are sorted by their
// latest event.
func groupEvents(events []*flotillav1.Event) []*eventGroup {
	type key struct {
		decision uint64
		kind     string
	}
	groupByKey := make(map[key]*eventGroup)
	var groups []*eventGroup
	for i, e := range events {
		kind, outcome := kindOf(e)
		s := groupByKey[key{e.Decision, kind}]
		if s == nil || e.Decision == 0 {
			s = &eventGroup{kind: kind, decision: e.Decision, endedByOutcome: make(map[string]int), causes: make(map[string]string)}
			groupByKey[key{e.Decision, kind}] = s
			groups = append(groups, s)
		}
		s.latest, s.position = e, i
		s.user = cmp.Or(s.user, e.User)
		if outcome != "" {
			s.endedByOutcome[outcome]++
		}
		if cause := causeOf(e, outcome); cause != "" {
			s.causes[outcome] = cause
		}
		if outcome == "" || s.begunCount == 0 { // The start event may be too old to have been kept.
			s.subjects = append(s.subjects, report.SubjectText(e))
			s.reasons = append(s.reasons, strings.Split(report.ReasonText(e), ": "))
		}
		if outcome == "" {
			s.begunCount++
		}
	}
	slices.SortFunc(groups, func(a, b *eventGroup) int { return cmp.Compare(a.position, b.position) })
	return groups
}

// causeOf returns why an operation was not done, or "" if the event does not say that.
func causeOf(e *flotillav1.Event, outcome string) string {
	if outcome == "" || outcome == "done" {
		return ""
	}
	if _, _, _, hasOnlyFigures := storedtext.CutMoveFigures(e.Reason); hasOnlyFigures {
		return ""
	}
	return storedtext.WithoutOperation(e.Reason, e.Operation)
}

// newEventGroup returns the group of a single event.
func newEventGroup(e *flotillav1.Event) *eventGroup { return groupEvents([]*flotillav1.Event{e})[0] }

// subject returns the subject of the group, or the number of subjects if there are several.
func (s *eventGroup) subject() string {
	subjects := slices.Compact(slices.Sorted(slices.Values(s.subjects)))
	if len(subjects) == 1 {
		return subjects[0]
	}
	noun, _, _ := strings.Cut(subjects[0], " ")
	return fmt.Sprintf("%d %ss", len(subjects), noun)
}

// outcome counts how the operations of the group ended.
func (s *eventGroup) outcome() string {
	var parts []string
	unfinished := s.begunCount
	for _, o := range outcomes {
		if n := s.endedByOutcome[o]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, o))
			unfinished -= n
		}
	}
	if unfinished > 0 && (len(parts) > 0 || s.kind == "move") { // Some kinds of operations have no end event.
		parts = append(parts, fmt.Sprintf("%d under way", unfinished))
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

// reason says why the operations were begun, and why some of them were not done.
func (s *eventGroup) reason() string {
	text := s.commonReason()
	if s.begunCount == 0 && len(s.reasons) == 1 {
		return text // That is the reason of the only event, which is an end.
	}
	for _, o := range outcomes {
		if cause := s.causes[o]; cause != "" {
			text += fmt.Sprintf("; %s: %s", o, cause)
		}
	}
	return text
}

// commonReason returns the common suffix of the events' reasons, or the first reason if there is none.
func (s *eventGroup) commonReason() string {
	first := s.reasons[0]
	commonParts := len(first)
	for _, other := range s.reasons[1:] {
		equalParts := 0
		for equalParts < min(commonParts, len(other)) && first[len(first)-1-equalParts] == other[len(other)-1-equalParts] {
			equalParts++
		}
		commonParts = equalParts
	}
	if commonParts == 0 {
		return strings.Join(first, ": ") + "; ..."
	}
	return strings.Join(first[len(first)-commonParts:], ": ")
}

// newest returns the last elements of a list, or all if limit is 0.
func newest[T any](list []T, limit int) []T {
	if limit == 0 {
		return list
	}
	return list[max(0, len(list)-limit):]
}

// printEventGroups prints the newest groups. If the limit cuts off older ones, it says so on stderr.
func printEventGroups(out, stderr io.Writer, groups []*eventGroup, limit int) error {
	t := cli.NewTable(out, "id", "time", "decision", "kind", "subject", "outcome", "user", "reason")
	shown := newest(groups, limit)
	for _, s := range shown {
		t.Row(s.latest.Id, s.latest.Time, cli.IDText(s.decision), s.kind, s.subject(), s.outcome(), author(s.user), s.reason())
	}
	return flushEvents(t, stderr, len(groups)-len(shown), "--limit and --people")
}

// printActions is like printEventGroups, for orders and clears.
func printActions(out, stderr io.Writer, groups []*eventGroup, limit int) error {
	t := cli.NewTable(out, "id", "time", "user", "host", "kind", "subject", "reason")
	shown := newest(groups, limit)
	for _, s := range shown {
		t.Row(s.latest.Id, s.latest.Time, author(s.user), cmp.Or(s.latest.Host, "-"), s.latest.Kind, s.subject(), s.reason())
	}
	return flushEvents(t, stderr, len(groups)-len(shown), "--limit")
}

func flushEvents(t *cli.Table, stderr io.Writer, omitted int, flags string) error {
	if err := t.Flush(); err != nil {
		return err
	}
	if omitted > 0 {
		fmt.Fprintf(stderr, "flotilla: %d older lines are not shown; see %s\n", omitted, flags)
	}
	return nil
}
