package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newUserSetCommand(g *globals) *cobra.Command {
	s := &userSetter{g: g}
	command := &cobra.Command{
		Use:   "set [NAME] [RULE...]",
		Short: "Create or change a user, or load users from a file",
		Long: `Create a user, or add rules to those that it has. A new user is off and may do
nothing. The change counts at all nodes within a second, also for open connections.

  on, off                      the user may log in, or not
  +get, -flushall              allow or forbid a command
  +@read, -@dangerous, +@all   the same for a category
  ~app:*, %R~app:*, %W~app:*   keys to read and write, to read, to write
  &news:*                      channels
  db=0,3                       only these databases; alldbs allows all
  resetpass, resetkeys, reset  remove the passwords, the keys, everything
  +flotilla|status             the flotilla commands that only look; the others
                               need |change, |backup or |restore

Quote the rules, because shells interpret ~ * & | > and #. One argument may have
several rules, unless it begins with a password (> or <). Flags may stand anywhere.

--password-file and --generate-password add a password; with the rule resetpass
they replace the others. A user that logs in with a certificate needs none.

With --file, each user in the file is replaced as a whole, and other users stay.
The file has lines as "flotilla user list" and Redis' ACL LIST print them. If a
line is wrong, nothing is changed.`,
		Example: `  flotilla user set ops 'on ~* &* +@all'
  flotilla user set app 'on ~app:* &app:* +@all -@dangerous' --generate-password
  flotilla user set app -@scripting
  flotilla user set --file users.acl`,
		Annotations: map[string]string{takesDashes: "rules"},
		Args:        checkArgs,
		RunE: func(c *cobra.Command, args []string) error {
			s.out, s.notes = c.OutOrStdout(), c.ErrOrStderr()
			switch fromFile := c.Flags().Changed("file"); {
			case fromFile && len(args) > 0:
				return usagef("unexpected argument %q: with --file, the names and rules are in the file", args[0])
			case fromFile:
				return s.load(c.Context(), c.InOrStdin())
			case len(args) == 0:
				return usagef("missing NAME; usage: flotilla user set NAME RULE..., or flotilla user set --file FILE")
			case c.Flags().Changed("password-file") && s.passwordFile == "":
				return usagef("--password-file is empty: want a file")
			}
			return s.setOne(c.Context(), userChange{args[0], splitRules(args[1:])})
		},
	}
	command.Flags().StringVar(&s.passwordFile, "password-file", "", "add the password in this `FILE`")
	command.Flags().BoolVar(&s.generate, "generate-password", false, "add a random password, and print only that; it cannot be shown again")
	command.Flags().StringVar(&s.file, "file", "", "replace the users that are in this `FILE`; - is the standard input")
	command.MarkFlagsMutuallyExclusive("file", "password-file", "generate-password")
	g.addOutputFlag(command)
	return command
}

// splitRules splits arguments that have several rules. A password may contain blanks.
func splitRules(args []string) (rules []string) {
	for _, arg := range args {
		if strings.HasPrefix(arg, ">") || strings.HasPrefix(arg, "<") {
			rules = append(rules, arg)
		} else {
			rules = append(rules, strings.FieldsFunc(arg, func(r rune) bool { return strings.ContainsRune(blanks, r) })...)
		}
	}
	return rules
}

// userSetter runs flotilla user set.
type userSetter struct {
	g                  *globals
	file, passwordFile string
	generate           bool
	out, notes         io.Writer
	unconfirmed        []string // nodes that may not have the changes
}

type usersSetJSON struct {
	Users            []string `json:"users"`
	Password         string   `json:"password"` // of --generate-password
	UnconfirmedNodes []string `json:"unconfirmed_nodes,omitempty"`
}

func (s *userSetter) setOne(ctx context.Context, c userChange) error {
	passwords, err := s.passwords()
	if err != nil {
		return err
	}
	for _, p := range passwords {
		c.rules = append(c.rules, "#"+access.Hash([]byte(p)).String())
	}
	if len(c.rules) == 0 { // the shell may have taken them for a redirection or a comment
		return usagef("missing RULE...; usage: flotilla user set NAME RULE...")
	}
	if err := s.send(ctx, c, true); err != nil {
		return err
	}
	defer s.warn(ctx, []userChange{c})
	done, text := usersSetJSON{Users: []string{c.name}}, fmt.Sprintf("user %q is set", c.name)
	if s.generate {
		done.Password, text = passwords[0], passwords[0]
	}
	return s.print(done, text)
}

// passwords returns those that the flags add. As with a node's password file, clients may give the text in the file or its exact bytes.
func (s *userSetter) passwords() ([]string, error) {
	switch {
	case s.generate:
		return []string{rand.Text()}, nil
	case s.passwordFile == "":
		return nil, nil
	}
	secret, err := readPassword(slog.New(slog.DiscardHandler), "--password-file", s.passwordFile) // its advice is for nodes
	if err == nil && len(secret.Oddities) > 0 {
		fmt.Fprintf(s.notes, "flotilla: warning: %s %s; clients may give all its text, or its exact bytes\n", s.passwordFile, strings.Join(secret.Oddities, " and "))
	}
	return slices.Compact([]string{secret.Typed, secret.Exact}), err
}

func (s *userSetter) load(ctx context.Context, stdin io.Reader) error {
	changes, err := s.readFile(stdin)
	if err != nil {
		return fmt.Errorf("--file %s: %w; nothing was changed", s.file, err)
	}
	if len(changes) == 0 {
		fmt.Fprintf(s.notes, "flotilla: warning: --file %s has no users. If you expected some, check the command that wrote it\n", s.file)
	}
	own := s.g.userName()
	if i := slices.IndexFunc(changes, func(c userChange) bool { return c.name == own }); i >= 0 { // last, because it may lose the right to go on
		changes = slices.Concat(changes[:i], changes[i+1:], changes[i:i+1])
	}
	for i, c := range changes {
		if err := s.send(ctx, c, i == len(changes)-1); err != nil && i == 0 {
			return err
		} else if err != nil {
			return fmt.Errorf("only %d of %d users are set, and the command can be run again: user %q: %w", i, len(changes), c.name, err)
		}
	}
	defer s.warn(ctx, changes)
	return s.print(usersSetJSON{Users: report.Each(changes, func(c userChange) string { return c.name })}, "set "+report.Counted(len(changes), "user"))
}

func (s *userSetter) readFile(stdin io.Reader) ([]userChange, error) {
	if s.file == "-" {
		return readUsers(stdin)
	}
	f, err := os.Open(s.file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readUsers(f)
}

// send makes a change. The confirmations of the last one count for all.
func (s *userSetter) send(ctx context.Context, c userChange, last bool) error {
	set := &flotillav1.SetUser{Name: []byte(c.name), Rules: report.Each(c.rules, bytesOf)}
	answer, err := changeAccess(ctx, s.g,
		&flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: set}, Confirm: last})
	s.unconfirmed = answer.GetUnconfirmedNodes()
	return err
}

func (s *userSetter) print(done usersSetJSON, text string) error {
	defer warnUnconfirmed(s.notes, s.unconfirmed)
	done.UnconfirmedNodes = s.unconfirmed
	if s.g.output == "json" {
		return writeJSON(s.out, done)
	}
	_, err := fmt.Fprintln(s.out, text)
	return err
}

// warn tells of results that the operator may not have meant.
func (s *userSetter) warn(ctx context.Context, changes []userChange) {
	us, err := getUsers(ctx, s.g)
	own := s.g.userName()
	for _, c := range changes {
		u, _ := us.find(c.name)
		switch {
		case c.name == own && (isDenied(err) || u != nil && (!u.On || u.Permit(access.CallOf("acl|setuser")) != nil)):
			fmt.Fprintf(s.notes, "flotilla: warning: %q is your own user, and may no longer manage users: %s\n", own, wayBack(s.g.tls.Given()))
		case u == nil:
		case !u.On && !slices.ContainsFunc(c.rules, func(rule string) bool { return strings.EqualFold(rule, "off") }):
			fmt.Fprintf(s.notes, "flotilla: warning: user %q is off until it gets the rule on\n", u.Name)
		case u.On && u.NoPass && u.Name == access.Default:
			fmt.Fprintln(s.notes, "flotilla: warning: default has the rule nopass: at nodes without --resp-password-file, Redis clients can use it without a password, also if rights are enforced")
		case u.On && u.NoPass:
			fmt.Fprintf(s.notes, "flotilla: warning: any Redis client can log in as %q, which has the rule nopass; resetpass removes it\n", u.Name)
		}
	}
}
