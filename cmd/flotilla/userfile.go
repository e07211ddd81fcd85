package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// A file of users has the format of Redis' ACL LIST and aclfile: "user NAME RULE..." on each line. Besides, a line that begins
// with # is a comment, and a word that begins with a quotation mark has the escapes of Go.

// userFileBytesMax bounds such a file. It leaves room for comments, escapes and UTF-16.
const userFileBytesMax = 8 * limits.UsersBytesMax

// blanks separate rules. Other spaces of Unicode may be part of a pattern.
const blanks = " \t\n\v\f\r"

// clearRules make a user like a new one. The rule reset would do so too, but adds a flag, so that a list would differ after it is loaded.
const clearRules = "off resetpass resetkeys resetchannels alldbs -@all clearselectors"

func printUsers(out io.Writer, us users) error {
	for _, u := range us.all {
		if err := printUser(out, u); err != nil {
			return err
		}
	}
	return nil
}

func printUser(out io.Writer, u *access.User) error {
	line := "user " + strings.Join(report.Each(append([]string{u.Name}, u.Rules()...), report.ShownKey), " ")
	if isUnchanged(u) { // if it were loaded, default would stay open when rights are enforced
		line = "# unchanged: " + line
	}
	_, err := fmt.Fprintln(out, line)
	return err
}

// userChange is the arguments of ACL SETUSER.
type userChange struct {
	name  string
	rules []string
}

// readUsers reads and checks a file of users. It returns changes that replace each of them.
func readUsers(file io.Reader) ([]userChange, error) {
	content, err := io.ReadAll(io.LimitReader(file, userFileBytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(content) > userFileBytesMax {
		return nil, fmt.Errorf("the file has more than %s", bytesize.Text(userFileBytesMax))
	}
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, fmt.Errorf("the file is %w", err)
	}
	var changes []userChange
	lineOf, size := make(map[string]int), 0
	for i, line := range strings.Split(text, "\n") {
		if line = strings.Trim(line, blanks); line == "" || line[0] == '#' {
			continue
		}
		c, stored, err := readUser(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %s", i+1, report.Shown(err.Error()))
		}
		if earlier := lineOf[c.name]; earlier != 0 {
			return nil, fmt.Errorf("line %d: user %q is already on line %d", i+1, c.name, earlier)
		}
		changes, lineOf[c.name], size = append(changes, c), i+1, size+len(c.name)+len(stored)
		if len(changes) > limits.UsersMax || size > limits.UsersBytesMax {
			return nil, fmt.Errorf("line %d: a cluster has at most %d users, with %s of rules", i+1, limits.UsersMax, bytesize.Text(limits.UsersBytesMax))
		}
	}
	return changes, nil
}

// readUser reads a line. stored is what the cluster will keep of it.
func readUser(line string) (c userChange, stored string, err error) {
	words, err := splitWords(line)
	if err != nil {
		return c, "", err
	}
	if len(words) < 2 || words[0] != "user" {
		return c, "", errors.New("want user NAME RULE..., as flotilla user list prints it")
	}
	c = userChange{words[1], slices.Concat(strings.Fields(clearRules), words[2:])}
	stored, err = access.Edit(c.name, "", c.rules)
	return c, stored, err
}

func splitWords(line string) (words []string, err error) {
	for ; line != ""; line = strings.TrimLeft(line, blanks) {
		word := line[:strings.IndexAny(line+" ", blanks)]
		if line[0] != '"' {
			words, line = append(words, word), line[len(word):]
			continue
		}
		quoted, err := strconv.QuotedPrefix(line)
		if line = line[len(quoted):]; err != nil || line != "" && !strings.ContainsAny(line[:1], blanks) {
			return nil, fmt.Errorf("word %d begins with a quotation mark, but is not a quoted string", len(words)+1)
		}
		word, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
		words = append(words, word)
	}
	return words, nil
}
