package debugbundle

import (
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
)

const redacted = "[redacted]"

var (
	// dataStart matches where data may begin in a text: at a quote, at a word with escapes or with characters other
	// than printable ASCII, or at a dump of bytes. Pebble prints our keys without quotes, but they begin with a binary
	// prefix.
	dataStart = regexp.MustCompile(`"|\B'|[^\s"]*(\\|[^\s -~µ])|\b[[:xdigit:]]{20,}|\bkey ([[:xdigit:]]{2})+\b|\[\d+( \d+){9}`)
	// urlUser and urlQuery match the parts of a URL that may have credentials.
	urlUser  = regexp.MustCompile(`://\S*@`)
	urlQuery = regexp.MustCompile(`(://[^\s?]*\?)[^\s"]*`)
)

// redactor removes what may be data or a secret. The map holds the names that are safe to show.
type redactor map[string]bool

// newRedactor returns a redactor that keeps the names of a cluster, its nodes and their zones. m may be nil.
func newRedactor(m *flotillav1.ShardMap) redactor {
	r := redactor{"": true, m.GetClusterId(): true}
	for _, n := range m.GetNodes() {
		r[n.Name] = true
		r[n.Zone] = true
	}
	return r
}

// text replaces quoted strings and the credentials in URLs. If it cannot tell where data ends, it drops the rest.
func (r redactor) text(s string) string {
	var out strings.Builder
	for !r[s] {
		span := dataStart.FindStringIndex(s)
		if span == nil {
			break
		}
		out.WriteString(withoutCredentials(s[:span[0]]))
		match := s[span[0]:span[1]]
		s = s[span[0]:]
		name := match
		if quoted, err := strconv.QuotedPrefix(s); match == `"` && err == nil {
			match = quoted
			name, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it.
		} else if !r[name] {
			return out.String() + redacted
		}
		s = s[len(match):]
		if !r[name] {
			match = redacted
		}
		out.WriteString(match)
	}
	return out.String() + withoutCredentials(s)
}

func withoutCredentials(s string) string {
	if !strings.Contains(s, "://") {
		return s
	}
	return urlQuery.ReplaceAllString(urlUser.ReplaceAllString(s, "://"+redacted+"@"), "${1}"+redacted)
}

// json encodes a redacted copy of a message.
func (r redactor) json(m proto.Message) ([]byte, error) {
	m = proto.Clone(m)
	r.message(m.ProtoReflect())
	return protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(m)
}

// message redacts m in place. It visits the fields by reflection, so it also covers those that later releases add.
func (r redactor) message(m protoreflect.Message) {
	switch v := m.Interface().(type) {
	case *flotillav1.Event:
		if storedtext.IsUserSubject(v.Subject) {
			v.Reason = redacted // The reason has the user's access rules, which contain patterns of keys.
		}
	case *flotillav1.SlowRequest:
		v.ClientName = "" // Job libraries put the names of queues there.
	}
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.Kind() == protoreflect.BytesKind || field.IsMap():
			m.Clear(field)
		case field.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, r.value(field, v.List().Get(i)))
			}
		default:
			m.Set(field, r.value(field, v))
		}
		return true
	})
}

func (r redactor) value(field protoreflect.FieldDescriptor, v protoreflect.Value) protoreflect.Value {
	switch field.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(r.text(v.String()))
	case protoreflect.MessageKind:
		r.message(v.Message())
	}
	return v
}
