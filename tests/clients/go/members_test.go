package clients

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/canonical/go-dqlite/v3/client"

	"ringlite.invalid/clients/nodes"
)

// A request is what a leader is asked to do.
type request func(context.Context, *client.Client) error

// ask has the leader do something, and waits until the members have these roles.
func ask(t *testing.T, cluster *nodes.Cluster, roles string, what request) {
	t.Helper()
	leader, _, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	if err := what(patient(t), leader); err != nil {
		t.Fatalf("to get to %s: %v", roles, err)
	}
	become(t, cluster, roles)
}

// become waits until the members have these roles.
func become(t *testing.T, cluster *nodes.Cluster, roles string) {
	t.Helper()
	found := ""
	err := nodes.Await("the members are "+roles, func(ctx context.Context) (bool, error) {
		now, err := cluster.Roles(ctx)
		found = strings.Trim(fmt.Sprint(now), "map[]")
		return found == roles, err
	})
	if err != nil {
		t.Fatalf("%v; they are %s", err, found)
	}
}

func TestMembersComeGoAndChangeTheirRoles(t *testing.T) {
	cluster := own(t, 1)
	second, err := cluster.Reserve()
	if err != nil {
		t.Fatal(err)
	}
	info := client.NodeInfo{ID: second.ID, Address: second.Address, Role: client.Spare}
	ask(t, cluster, "1:voter 2:spare", func(ctx context.Context, leader *client.Client) error {
		return leader.Add(ctx, info)
	})
	if err := second.Start(); err != nil {
		t.Fatal(err)
	}
	ask(t, cluster, "1:voter 2:voter", func(ctx context.Context, leader *client.Client) error {
		return leader.Assign(ctx, 2, client.Voter)
	})
	if _, err := cluster.Add(); err != nil {
		t.Fatal(err)
	}
	become(t, cluster, "1:voter 2:voter 3:voter")
	for _, role := range []client.NodeRole{client.Spare, client.StandBy, client.Voter} {
		roles := "1:voter 2:voter 3:" + role.String()
		ask(t, cluster, roles, func(ctx context.Context, leader *client.Client) error {
			return leader.Assign(ctx, 3, role)
		})
	}
	ask(t, cluster, "1:voter 2:voter", func(ctx context.Context, leader *client.Client) error {
		return leader.Remove(ctx, 3)
	})
}

// The leader waits for a node that it does not reach yet.
func TestAVoterIsAddedBeforeItRuns(t *testing.T) {
	cluster := own(t, 1)
	second, err := cluster.Reserve()
	if err != nil {
		t.Fatal(err)
	}
	added := make(chan error)
	go func() {
		leader, _, err := cluster.Leader(patient(t))
		if err == nil {
			defer leader.Close()
			info := client.NodeInfo{ID: second.ID, Address: second.Address, Role: client.Voter}
			err = leader.Add(patient(t), info)
		}
		added <- err
	}()
	err = nodes.Await("the node is a member", func(ctx context.Context) (bool, error) {
		roles, err := cluster.Roles(ctx)
		return len(roles) == 2, err
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := second.Start(); err != nil {
		t.Fatal(err)
	}
	if err := <-added; err != nil {
		t.Error(err)
	}
	become(t, cluster, "1:voter 2:voter")
}

// A node that was started with --join is a member before the program adds it.
func TestAMemberMayBeAddedAgain(t *testing.T) {
	leader, _, err := shared.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	node := shared.Nodes[2]
	info := client.NodeInfo{ID: node.ID, Address: node.Address, Role: client.Voter}
	if err := leader.Add(patient(t), info); err != nil {
		t.Error(err)
	}
	become(t, shared, "1:voter 2:voter 3:voter")
}

func TestLeadershipIsTransferred(t *testing.T) {
	cluster := own(t, 3)
	for _, target := range []uint64{3, 2, 1} {
		leader, _, err := cluster.Leader(patient(t))
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.Transfer(patient(t), target); err != nil {
			t.Errorf("to %d: %v", target, err)
		}
		leader.Close()
		err = nodes.Await(fmt.Sprintf("%d leads", target), func(ctx context.Context) (bool, error) {
			leader, node, err := cluster.Leader(ctx)
			if err != nil {
				return false, err
			}
			leader.Close()
			return node.ID == target, nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func TestWhatCannotBeDoneToMembersIsRefused(t *testing.T) {
	ctx := patient(t)
	leader, node, err := shared.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	info := client.NodeInfo{ID: node.ID, Address: "127.0.0.1:1", Role: client.Spare}
	for what, err := range map[string]error{
		"an id that is taken is added":      leader.Add(ctx, info),
		"a node that is none gets a role":   leader.Assign(ctx, 99, client.Voter),
		"a node that is none becomes first": leader.Transfer(ctx, 99),
		"a node that is none is removed":    leader.Remove(ctx, 99),
	} {
		if err == nil {
			t.Errorf("%s, and nothing is said", what)
		}
	}
	same(t, rows(t, database(t), "SELECT 1"), "[[1]]")
}

func TestEachNodeTellsItsWeight(t *testing.T) {
	ctx := patient(t)
	for _, node := range shared.Nodes {
		connection, err := client.New(ctx, node.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer connection.Close()
		if err := connection.Weight(ctx, 10*node.ID); err != nil {
			t.Error(err)
		}
		if told, err := connection.Describe(ctx); err != nil || told.Weight != 10*node.ID {
			t.Errorf("node %d: %v, %v", node.ID, told, err)
		}
	}
}

func TestADumpIsADatabaseOfSQLite(t *testing.T) {
	name := unused(t)
	db := open(t, shared, name)
	run(t, db, "CREATE TABLE kept (x); INSERT INTO kept VALUES ('a needle')")
	ctx := patient(t)
	leader, _, err := shared.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	files, err := leader.Dump(ctx, name)
	if err != nil || len(files) != 2 || files[0].Name != name {
		t.Fatalf("%d files, %v", len(files), err)
	}
	data := string(files[0].Data)
	if !strings.HasPrefix(data, "SQLite format 3\x00") || !strings.Contains(data, "a needle") {
		t.Errorf("%d bytes that are no such database", len(data))
	}
	if _, err := leader.Dump(ctx, "nowhere.db"); err == nil {
		t.Error("a database that is not there was dumped")
	}
}

func TestAProgramGoesOnWhenTheLeaderStops(t *testing.T) {
	cluster := own(t, 3)
	db := open(t, cluster, "kept.db")
	run(t, db, "CREATE TABLE kept (x)")
	leader, node, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	leader.Close()
	node.End(syscall.SIGTERM)
	run(t, db, "INSERT INTO kept VALUES (1)")
	same(t, rows(t, db, "SELECT x FROM kept"), "[[1]]")
}
