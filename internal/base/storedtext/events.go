package storedtext

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// The config group stores the subjects and reasons of its events, configs, operations and moves as English text. This file
// parses that text, so that commands can filter it, hide parts of it, and show node names instead of IDs.

// NodeOfSubject returns the node that an event is about, or 0.
func NodeOfSubject(subject string) (id uint64) {
	if _, err := fmt.Sscanf(subject, "node %d", &id); err != nil {
		return 0
	}
	return id
}

// IsUserSubject reports whether an event is about a user.
func IsUserSubject(subject string) bool { return strings.HasPrefix(subject, "user ") }

// DeletedUser returns the user whose deletion an event records, if it records one.
func DeletedUser(kind, subject string) (name string, isDeletion bool) {
	return strings.TrimPrefix(subject, "user "), kind == "delete-user"
}

// IsRoutineMove reports whether a kind of event is one of the three that every successful move has.
func IsRoutineMove(kind string) bool {
	return kind == "move" || kind == "move-served" || kind == "move-done"
}

// HasRules reports whether the reasons of a kind of event are the rules of a user, which contain patterns of keys.
func HasRules(kind string) bool { return kind == "set-user" }

// HiddenRules replaces such a reason for those who may not see it.
const HiddenRules = "the rules are hidden"

// GivesFirstZone reports whether an event says that a node without a zone has restarted with one.
func GivesFirstZone(kind, reason string) bool {
	const noZone = ` zone "" addr `
	after, before, _ := strings.Cut(reason, ", before name ")
	return kind == "register" && strings.Contains(before, noZone) && !strings.Contains(after, noZone)
}

// WithoutEmptyZone removes the zone of a node that has none from the reason of an event.
func WithoutEmptyZone(kind, reason string) string {
	if kind != "register" {
		return reason
	}
	return strings.ReplaceAll(strings.TrimSuffix(reason, `, zone ""`), ` zone "" addr `, " addr ")
}

// HasUsersText reports whether the reasons of a kind of event may have unquoted text from users, such as rules, zones,
// addresses or paths. Such a reason must be shown as it is.
func HasUsersText(kind string) bool {
	switch kind {
	case "register", "set", "set-user", "damage-found", "damage-repaired", "repair-impossible":
		return true
	}
	return false
}

// shownPart matches the parts of a reason that are shown differently than they are stored. It also matches what looks
// similar and stays as it is, so that nothing within is replaced.
var shownPart = regexp.MustCompile(`"(?:[^"\\]|\\.)*"?` + // a quoted string, which may be truncated
	`|\b[Nn]ode \d+ \(\S+\)` + // a node with its name
	`|\b(?:group|shard|replica|move|config|decision|operation|to|\d+ of) 1 ` + // an ID, or a total
	`|(\b[Nn]ode |(?:^| )\d+@)([1-9]\d{0,17})([),.:;]*(?: |$)|\(learner\)|\(gone\))` + // a node
	`|((?:^| )\(?)1 (?:(` + pluralClauses + `)|([a-z]+s)\b( (?:are|have|go|stay|keep|need)\b)?)`) // a count of 1

// pluralClauses matches the clauses in which more than a noun and its verb depend on the count before them.
const pluralClauses = `shards (?:whose moves have not begun )?stay where they are|shards with \S+ \S+ have moved|are added, and get|are removed`

// singularClause converts a match of pluralClauses.
var singularClause = strings.NewReplacer("shards", "shard", "moves", "move", "have", "has", "stay", "stays", "they", "it", "are", "is", "get", "gets")

// singulars has the words that follow counts in stored reasons, which always use the plural.
var singulars = map[string]string{
	"cores": "core", "groups": "group", "moves": "move", "nodes": "node", "replicas": "replica", "shards": "shard", "users": "user",
	"keys": "key", "records": "record", "requests": "request",
	" are": " is", " have": " has", " go": " goes", " stay": " stays", " keep": " keeps", " need": " needs",
}

// Reason finds the nodes and counts in a stored reason, so that it can be shown like a new message. See also
// HasUsersText.
func Reason(stored string) phrase.Text {
	var parts []any
	rest := stored
	for {
		at := shownPart.FindStringSubmatchIndex(rest)
		if at == nil {
			return phrase.New(strings.Repeat("%v", len(parts)+1), append(parts, rest)...)
		}
		group := func(i int) string { return rest[max(0, at[2*i]):max(0, at[2*i+1])] }
		switch link, clause, noun, verb := group(1), group(5), group(6), group(7); {
		case link != "":
			id, _ := strconv.ParseUint(group(2), 10, 64) // 18 digits always fit.
			var node any = phrase.Node(id)
			if strings.HasSuffix(link, "@") {
				node = phrase.NodeName(id)
			}
			parts, rest = append(parts, rest[:at[4]], node), rest[at[5]:]
		case clause != "":
			parts, rest = append(parts, rest[:at[9]], phrase.StoredPlural(1, singularClause.Replace(clause), clause)), rest[at[1]:]
		case singulars[noun] != "":
			parts, rest = append(parts, rest[:at[9]], phrase.StoredPlural(1, singulars[noun]+singulars[verb], noun+verb)), rest[at[1]:]
		default:
			parts, rest = append(parts, rest[:at[1]]), rest[at[1]:]
		}
	}
}

// WithoutOperation removes the ID of an operation from the start of an event's reason.
func WithoutOperation(reason string, id uint64) string {
	return strings.TrimPrefix(reason, fmt.Sprintf("operation %d: ", id))
}

var moveFigures = regexp.MustCompile(`: pause (\d{1,18}) us, (-?\d{1,18}) bytes$`)

// CutMoveFigures removes the pause and the size of a move from the end of a reason.
func CutMoveFigures(reason string) (rest string, pauseMicros, bytes int64, found bool) {
	match := moveFigures.FindStringSubmatch(reason)
	if match == nil {
		return reason, 0, 0, false
	}
	// The pattern allows at most 18 digits, so parsing cannot fail.
	pauseMicros, _ = strconv.ParseInt(match[1], 10, 64)
	bytes, _ = strconv.ParseInt(match[2], 10, 64)
	return strings.TrimSuffix(reason, match[0]), pauseMicros, bytes, true
}

var memberList = regexp.MustCompile(`(become|with|replicas|of|epoch \d+:)((?: \d+@\S+)+)$`)

// CutMembers removes a list of members, such as "1@n1 4@n2(learner)", from the end of a reason. It words the rest so that
// a list of nodes can follow instead. members is nil if there is no such list.
func CutMembers(reason string) (rest string, members []string) {
	match := memberList.FindStringSubmatch(reason)
	if match == nil {
		return reason, nil
	}
	link := " replicas on "
	switch match[1] {
	case "become":
		link = " "
	case "replicas":
		link = " on "
	}
	return strings.TrimSuffix(reason, match[2]) + link, strings.Fields(match[2])
}

// IsDiskFailure reports whether the stored cause of a node's failure casts doubt on its files.
func IsDiskFailure(cause string) bool { return cause == "a disk error" || cause == "a damaged log" }
