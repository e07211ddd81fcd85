package report

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/shardctrler"
)

// Keys and values are bytes. They may contain line breaks, terminal codes or no text at all.
// Lists, tables and messages then show them quoted, with the escapes of Go.

// Shown returns a text as people should see it.
func Shown(text string) string {
	if IsPrintable(text, "") {
		return text
	}
	return strconv.Quote(text)
}

// ShownKey returns a key as lists show it. Different keys are shown differently: a key that
// begins with a quotation mark is quoted too.
func ShownKey(key string) string {
	if strings.HasPrefix(key, `"`) {
		return strconv.Quote(key)
	}
	return Shown(key)
}

// IsPrintable reports whether a text is valid UTF-8 with only printable characters and those
// in besides. The spaces of all scripts are printable, and so are the joiners in letters and
// emoji.
func IsPrintable(text, besides string) bool {
	for i, r := range text {
		if r == utf8.RuneError {
			if _, size := utf8.DecodeRuneInString(text[i:]); size == 1 {
				return false
			}
		}
		if !strconv.IsPrint(r) && !unicode.In(r, unicode.Zs, unicode.Join_Control) && !strings.ContainsRune(besides, r) {
			return false
		}
	}
	return true
}

// Counted returns a number with its noun, such as "1 shard" or "3 shards".
func Counted(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// AdvisesInit reports whether an error says that there is no cluster yet. A node that cannot know this says something else.
func AdvisesInit(message string) bool {
	return strings.Contains(message, shardctrler.ErrNotInitialised.Error())
}

// Spoken returns a duration as people say it, which changes seldom.
func Spoken(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return "a few seconds"
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds())/10*10)
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	}
	return fmt.Sprintf("%d days", int(d.Hours())/24)
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// listedMax is how many names a sentence has.
const listedMax = 5

// listed joins names for a sentence.
func listed(names []string) string {
	if more := len(names) - listedMax; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:listedMax], ", "), more)
	}
	return strings.Join(names, " and ")
}

// groupsText names groups, such as "group 2" or "groups 2-5, 7".
func groupsText(ids []uint64) string {
	if len(ids) == 1 {
		return fmt.Sprintf("group %d", ids[0])
	}
	return "groups " + strings.ReplaceAll(shardctrler.IDsText(ids), " ", ", ")
}

func groupsHave(ids []uint64) string {
	if len(ids) == 1 {
		return groupsText(ids) + " has"
	}
	return groupsText(ids) + " have"
}

// groupsByText joins the groups of which the same is said, so that they need only one line.
type groupsByText struct {
	texts  []string
	groups map[string][]uint64
}

func (g *groupsByText) add(group uint64, text string) {
	if g.groups == nil {
		g.groups = make(map[string][]uint64)
	}
	if g.groups[text] == nil {
		g.texts = append(g.texts, text)
	}
	g.groups[text] = append(g.groups[text], group)
}

// all yields each text with its groups, in the order in which the texts were first added.
func (g *groupsByText) all(yield func(string, []uint64) bool) {
	for _, text := range g.texts {
		if !yield(text, g.groups[text]) {
			return
		}
	}
}
