package main

import (
	"encoding/base64"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// shownValue formats a value for a list. It quotes the value unless it is printable text, which may contain tabs.
func shownValue(value []byte) string {
	if report.IsPrintable(string(value), "\t") {
		return string(value)
	}
	return strconv.Quote(string(value))
}

// base64IfBinary returns a key in base64 for a JSON field. It returns "" if the key is valid UTF-8, because the
// accompanying text field is then exact.
func base64IfBinary(key string) string {
	if utf8.ValidString(key) {
		return ""
	}
	return base64.StdEncoding.EncodeToString([]byte(key))
}

// keySyntax is the value of --keys, which says how keys on the command line are encoded.
type keySyntax string

const (
	// keysPlain takes keys literally.
	keysPlain keySyntax = "plain"
	// keysQuoted accepts keys as lists print them.
	keysQuoted keySyntax = "quoted"
	// keysBase64 accepts keys as the JSON field key_base64 has them.
	keysBase64 keySyntax = "base64"
)

func (k *keySyntax) add(flags *pflag.FlagSet) {
	flags.StringVar((*string)(k), "keys", string(keysPlain),
		"format of keys on this command line: `plain|quoted|base64`; quoted as lists print them, base64 as key_base64 in JSON")
}

// decode decodes a key from an argument.
func (k keySyntax) decode(arg string) (string, error) {
	switch k {
	case keysPlain:
		return arg, nil
	case keysQuoted:
		if !strings.HasPrefix(arg, `"`) {
			return arg, nil // Lists only quote keys that need it.
		}
		key, err := strconv.Unquote(arg)
		if err != nil {
			return "", usagef("key %s: want it quoted as in the output of lists, such as \"\\x00\\n\"", report.Printable(arg))
		}
		return key, nil
	case keysBase64:
		key, err := base64.StdEncoding.DecodeString(arg)
		if err != nil {
			return "", usagef("key %s: want base64", report.PrintableKey(arg))
		}
		return string(key), nil
	}
	return "", usagef("--keys %q: want plain, quoted or base64", string(k))
}

// flagFor returns a flag with a key as its value, to be added to a command line in this syntax.
func (k keySyntax) flagFor(flag, key string) string {
	switch shown := report.PrintableKey(key); {
	case k == keysBase64:
		return flag + " " + base64.StdEncoding.EncodeToString([]byte(key))
	case k == keysPlain && shown != key:
		return "--keys quoted " + flag + " " + shellQuote(shown)
	default:
		return flag + " " + shellQuote(shown)
	}
}

// decodeAll decodes each argument in place.
func (k keySyntax) decodeAll(args ...*string) error {
	for _, arg := range args {
		key, err := k.decode(*arg)
		if err != nil {
			return err
		}
		*arg = key
	}
	return nil
}

// cut decodes the key at the start of text, up to the first space. A quoted key may contain spaces.
func (k keySyntax) cut(text string) (key, rest string, hasRest bool, err error) {
	end := strings.IndexByte(text, ' ')
	if quoted, quoteErr := strconv.QuotedPrefix(text); k == keysQuoted && quoteErr == nil && strings.HasPrefix(text, `"`) {
		end = len(quoted)
		if end == len(text) {
			end = -1
		} else if text[end] != ' ' {
			return "", "", false, usagef("%s: want a space after the key", report.Printable(text))
		}
	}
	if end < 0 {
		key, err = k.decode(text)
		return key, "", false, err
	}
	key, err = k.decode(text[:end])
	return key, text[end+1:], true, err
}
