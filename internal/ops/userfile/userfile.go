package userfile

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// bytesMax limits the size of a file. It leaves room for comments, escapes and UTF-16.
const bytesMax = 8 * limits.UsersBytesMax

// Blanks holds the characters that separate rules. Other Unicode spaces may be part of a pattern.
const Blanks = " \t\n\v\f\r"

// clearRules resets a user to the state of a new one. The rule "reset" would do that too, but it adds a flag, so the
// list of users would differ after it is loaded.
const clearRules = "off resetpass resetkeys resetchannels alldbs -@all clearselectors"

// Replacing returns the arguments of ACL SETUSER that replace all rights of a user with the given rules.
func Replacing(rules []string) []string { return slices.Concat(strings.Fields(clearRules), rules) }

// Write writes one line for each user. If the user named "default" is unchanged, it is written as a comment.
func Write(out io.Writer, users ...*access.User) error {
	for _, u := range users {
		if err := writeUser(out, u); err != nil {
			return err
		}
	}
	return nil
}

func writeUser(out io.Writer, u *access.User) error {
	text := lineOf(u.Name, access.RulesWithLimits(u))
	if IsUnchanged(u) {
		// Loading the rights would count as a change, and then enforcing rights would no longer lock the user "default".
		text = "# unchanged: " + lineOf(u.Name, u.Rules())
		if limitRules := access.LimitRules(access.LimitsOf(u)); len(limitRules) > 0 {
			text += lineOf(u.Name, limitRules)
		}
	}
	_, err := io.WriteString(out, text)
	return err
}

func lineOf(name string, rules []string) string {
	return "user " + strings.Join(report.ConvertAll(append([]string{name}, rules...), report.PrintableKey), " ") + "\n"
}

// Change holds the arguments of ACL SETUSER.
type Change struct {
	Name  string
	Rules []string
}

// Read reads and validates a file. It returns one change for each user, which replaces all of that user's rights.
// It keeps the limits that the file does not name.
func Read(file io.Reader) ([]Change, error) {
	content, err := io.ReadAll(io.LimitReader(file, bytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(content) > bytesMax {
		return nil, fmt.Errorf("the file has more than %s", bytesize.Text(bytesMax))
	}
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, fmt.Errorf("the file is %w", err)
	}
	var changes []Change
	lineNumbers, size := make(map[string]int), 0
	for i, line := range strings.Split(text, "\n") {
		line = strings.Trim(line, Blanks)
		if line == "" || line[0] == '#' {
			continue
		}
		c, stored, err := parseLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %s", i+1, report.Printable(err.Error()))
		}
		if earlier := lineNumbers[c.Name]; earlier != 0 {
			return nil, fmt.Errorf("line %d: user %q is already on line %d", i+1, c.Name, earlier)
		}
		changes = append(changes, c)
		lineNumbers[c.Name] = i + 1
		size += len(c.Name) + len(stored)
		if len(changes) > limits.UsersMax || size > limits.UsersBytesMax {
			return nil, fmt.Errorf("line %d: a cluster has at most %d users, with %s of rules", i+1, limits.UsersMax, bytesize.Text(limits.UsersBytesMax))
		}
	}
	return changes, nil
}

// parseLine parses one line. stored is the form in which the cluster will keep the rules.
func parseLine(line string) (c Change, stored string, err error) {
	words, err := splitWords(line)
	if err != nil {
		return c, "", err
	}
	if len(words) < 2 || words[0] != "user" {
		return c, "", errors.New("want user NAME RULE..., as flotilla user list prints it")
	}
	c = Change{words[1], Replacing(words[2:])}
	stored, err = access.Edit(c.Name, "", c.Rules)
	if access.AreOnlyLimits(words[2:]) {
		c.Rules = words[2:]
	}
	return c, stored, err
}

func splitWords(line string) (words []string, err error) {
	for ; line != ""; line = strings.TrimLeft(line, Blanks) {
		if line[0] != '"' {
			end := strings.IndexAny(line, Blanks)
			if end < 0 {
				end = len(line)
			}
			words = append(words, line[:end])
			line = line[end:]
			continue
		}
		quoted, err := strconv.QuotedPrefix(line)
		line = line[len(quoted):]
		hasTrailingText := line != "" && !strings.ContainsAny(line[:1], Blanks)
		if err != nil || hasTrailingText {
			return nil, fmt.Errorf("word %d begins with a quotation mark, but is not a quoted string", len(words)+1)
		}
		word, _ := strconv.Unquote(quoted) // QuotedPrefix has validated it.
		words = append(words, word)
	}
	return words, nil
}

// IsUnchanged reports whether u is the user named "default" as a new cluster creates it. Enforcing rights locks that
// user only while it is unchanged.
func IsUnchanged(u *access.User) bool { return u.Revision == 0 }
