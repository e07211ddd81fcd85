package shardmap

// Access holds the users of a cluster. Only nodes receive it with the map, so it is empty for clients.
type Access struct {
	// Revision is the map revision of the last change to Access, or 0 if there was none.
	Revision uint64
	// Enforced is true if every certificate must belong to a node or a user.
	Enforced bool
	// Users holds the users that operators have created or changed.
	Users []User
}

// User is a user as it is stored.
type User struct {
	Name string
	// Rules holds one rule per line.
	Rules string
	// Revision is the map revision of the last change to this user.
	Revision uint64
}
