package cli

import (
	"encoding/base64"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// ShownValue formats a value for a list. It quotes the value unless it is printable text, which may contain tabs.
func ShownValue(value []byte) string {
	if report.IsPrintable(string(value), "\t") {
		return string(value)
	}
	return strconv.Quote(string(value))
}

// Base64IfBinary returns a key in base64 for a JSON field. It returns "" if the key is valid UTF-8, because the
// accompanying text field is then exact.
func Base64IfBinary(key string) string {
	if utf8.ValidString(key) {
		return ""
	}
	return base64.StdEncoding.EncodeToString([]byte(key))
}

// KeySyntax is the value of --keys, which says how keys on the command line are encoded.
type KeySyntax string

const (
	// KeysPlain takes keys literally.
	KeysPlain KeySyntax = "plain"
	// keysQuoted accepts keys as lists print them.
	keysQuoted KeySyntax = "quoted"
	// keysBase64 accepts keys as the JSON field key_base64 has them.
	keysBase64 KeySyntax = "base64"
)

func (k *KeySyntax) Add(flags *pflag.FlagSet) {
	flags.StringVar((*string)(k), "keys", string(KeysPlain),
		"format of keys on this command line: `plain|quoted|base64`; quoted as lists print them, base64 as key_base64 in JSON")
}

// Decode decodes a key from an argument.
func (k KeySyntax) Decode(arg string) (string, error) {
	switch k {
	case KeysPlain:
		return arg, nil
	case keysQuoted:
		if !strings.HasPrefix(arg, `"`) {
			return arg, nil // Lists only quote keys that need it.
		}
		key, err := strconv.Unquote(arg)
		if err != nil {
			return "", Usagef("key %s: want it quoted as in the output of lists, such as \"\\x00\\n\"", report.Printable(arg))
		}
		return key, nil
	case keysBase64:
		key, err := base64.StdEncoding.DecodeString(arg)
		if err != nil {
			return "", Usagef("key %s: want base64", report.PrintableKey(arg))
		}
		return string(key), nil
	}
	return "", Usagef("--keys %q: want plain, quoted or base64", string(k))
}

// FlagFor returns a flag with a key as its value, to be added to a command line in this syntax.
func (k KeySyntax) FlagFor(flag, key string) string {
	switch shown := report.PrintableKey(key); {
	case k == keysBase64:
		return flag + " " + base64.StdEncoding.EncodeToString([]byte(key))
	case k == KeysPlain && shown != key:
		return "--keys quoted " + flag + " " + ShellQuote(shown)
	default:
		return flag + " " + ShellQuote(shown)
	}
}

// DecodeAll decodes each argument in place.
func (k KeySyntax) DecodeAll(args ...*string) error {
	for _, arg := range args {
		key, err := k.Decode(*arg)
		if err != nil {
			return err
		}
		*arg = key
	}
	return nil
}

// Cut decodes the key at the start of text, up to the first space. A quoted key may contain spaces.
func (k KeySyntax) Cut(text string) (key, rest string, hasRest bool, err error) {
	end := strings.IndexByte(text, ' ')
	if quoted, quoteErr := strconv.QuotedPrefix(text); k == keysQuoted && quoteErr == nil && strings.HasPrefix(text, `"`) {
		end = len(quoted)
		if end == len(text) {
			end = -1
		} else if text[end] != ' ' {
			return "", "", false, Usagef("%s: want a space after the key", report.Printable(text))
		}
	}
	if end < 0 {
		key, err = k.Decode(text)
		return key, "", false, err
	}
	key, err = k.Decode(text[:end])
	return key, text[end+1:], true, err
}

// GivenFlags formats those of the named flags that the user has set, for use in a suggested command line.
func GivenFlags(c *cobra.Command, names ...string) (text string) {
	for _, name := range names {
		if f := c.Flags().Lookup(name); f != nil && f.Changed {
			text += " --" + name + " " + ShellQuote(f.Value.String())
		}
	}
	return text
}

var plainWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// ShellQuote quotes text for a shell, if necessary.
func ShellQuote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
