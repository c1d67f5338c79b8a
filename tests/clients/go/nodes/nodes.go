// Package nodes starts clusters of Ringlite for tests. The binary is $RINGLITE.
package nodes

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/canonical/go-dqlite/v3/client"
	"github.com/canonical/go-dqlite/v3/driver"
)

// Patience is how long anything may take that a test waits for. It is long, because it only decides
// how soon a test that has failed says so.
const Patience = 60 * time.Second

// steady is how long a leader may be silent. On a machine with more work than cores it is so now
// and then. One that is killed is replaced at once all the same, because its connections end.
const steady = "5s"

// Dial is how nodes are reached, and Arguments is what those get that are started, for a test that
// wants more than usual.
var (
	Dial      client.DialFunc = client.DefaultDialFunc
	Arguments []string
)

// A Node is a process of the binary, with an address and a directory that stay the same when it is
// started again.
type Node struct {
	ID        uint64
	Address   string
	directory string
	arguments []string
	process   *exec.Cmd
	ended     chan struct{}
}

// A Cluster is some nodes, their data in one directory, and their addresses as clients want them.
type Cluster struct {
	Nodes     []*Node
	Store     client.NodeStore
	directory string
}

// Empty makes a cluster that has no nodes yet.
func Empty() (*Cluster, error) {
	directory, err := os.MkdirTemp("", "ringlite-clients-")
	if err != nil {
		return nil, err
	}
	return &Cluster{Store: client.NewInmemNodeStore(), directory: directory}, nil
}

// Start starts a cluster, and returns when all of its nodes vote.
func Start(count int) (*Cluster, error) {
	cluster, err := Empty()
	if err != nil {
		return nil, err
	}
	for len(cluster.Nodes) < count {
		if _, err := cluster.Add(); err != nil {
			cluster.Close()
			return nil, err
		}
	}
	err = Await("all nodes vote", func(ctx context.Context) (bool, error) {
		roles, err := cluster.Roles(ctx)
		voters := 0
		for _, role := range roles {
			if role == client.Voter {
				voters++
			}
		}
		return voters == count, err
	})
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, cluster.Logs())
		cluster.Close()
		return nil, err
	}
	return cluster, nil
}

// Add starts one more node, which joins the first one.
func (c *Cluster) Add() (*Node, error) {
	node, err := c.Reserve()
	if err != nil {
		return nil, err
	}
	return node, node.Start()
}

// Reserve gives the next node an address, and does not start it.
func (c *Cluster) Reserve() (*Node, error) {
	address, err := freeAddress()
	if err != nil {
		return nil, err
	}
	id := uint64(len(c.Nodes) + 1)
	directory := filepath.Join(c.directory, fmt.Sprint(id))
	arguments := []string{"serve", directory, "--listen", address, "--id", fmt.Sprint(id)}
	// A bound that a test can reach.
	arguments = append(arguments, "--transaction-size", "64MiB")
	arguments = append(arguments, "--election-timeout", steady)
	arguments = append(arguments, Arguments...)
	if id > 1 {
		arguments = append(arguments, "--join", c.Nodes[0].Address)
	}
	node := &Node{ID: id, Address: address, directory: directory, arguments: arguments}
	c.Nodes = append(c.Nodes, node)
	infos := []client.NodeInfo{}
	for _, node := range c.Nodes {
		infos = append(infos, client.NodeInfo{ID: node.ID, Address: node.Address})
	}
	return node, c.Store.Set(context.Background(), infos)
}

// Close ends all nodes and removes their data.
func (c *Cluster) Close() {
	for _, node := range c.Nodes {
		node.End(syscall.SIGKILL)
	}
	os.RemoveAll(c.directory)
}

// Logs is what the nodes have written last.
func (c *Cluster) Logs() string {
	text := strings.Builder{}
	for _, node := range c.Nodes {
		log, _ := os.ReadFile(node.directory + ".log")
		if len(log) > 4000 {
			log = log[len(log)-4000:]
		}
		fmt.Fprintf(&text, "--- node %d at %s\n%s", node.ID, node.Address, log)
	}
	return text.String()
}

// Start starts the node's process, for the first time or again, and returns when it answers.
func (n *Node) Start() error {
	log, err := os.OpenFile(n.directory+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	n.process = exec.Command(os.Getenv("RINGLITE"), n.arguments...)
	n.process.Stderr = log
	// If a test ends without its deferred calls, as when it has taken too long, so does the node.
	n.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := n.process.Start(); err != nil {
		return fmt.Errorf("RINGLITE has to name the binary: %w", err)
	}
	process, ended := n.process, make(chan struct{})
	n.ended = ended
	go func() {
		process.Wait()
		close(ended)
	}()
	return Await(fmt.Sprintf("node %d answers", n.ID), func(ctx context.Context) (bool, error) {
		select {
		case <-ended:
			text, _ := os.ReadFile(n.directory + ".log")
			return false, Final{fmt.Errorf("it has ended: %s", text)}
		default:
		}
		connection, err := client.New(ctx, n.Address, client.WithDialFunc(Dial))
		if err != nil {
			return false, err
		}
		defer connection.Close()
		_, err = connection.Leader(ctx)
		return err == nil, err
	})
}

// End sends the node's process a signal, and returns when it has ended.
func (n *Node) End(signal syscall.Signal) {
	if n.process != nil && n.process.Process != nil {
		n.process.Process.Signal(signal)
		<-n.ended
	}
}

// Leader is a connection to the node that leads, and that node.
func (c *Cluster) Leader(ctx context.Context) (*client.Client, *Node, error) {
	found, err := client.FindLeader(ctx, c.Store, client.WithDialFunc(Dial))
	if err != nil {
		return nil, nil, err
	}
	info, err := found.Leader(ctx)
	if err == nil {
		for _, node := range c.Nodes {
			if node.Address == info.Address {
				return found, node, nil
			}
		}
		err = fmt.Errorf("the leader %q is none of the nodes", info.Address)
	}
	found.Close()
	return nil, nil, err
}

// Roles are the roles of the members by their ids, as the leader tells them.
func (c *Cluster) Roles(ctx context.Context) (map[uint64]client.NodeRole, error) {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	defer leader.Close()
	members, err := leader.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	roles := map[uint64]client.NodeRole{}
	for _, member := range members {
		roles[member.ID] = member.Role
	}
	return roles, nil
}

// Open opens a database of the cluster as a program does.
func (c *Cluster) Open(name string, options ...driver.Option) (*sql.DB, error) {
	options = append([]driver.Option{driver.WithDialFunc(Dial)}, options...)
	dqlite, err := driver.New(c.Store, options...)
	if err != nil {
		return nil, err
	}
	connector, err := dqlite.OpenConnector(name)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

// Final is an error that more patience does not help against.
type Final struct{ error }

// Await asks until the answer is yes, or patience has ended.
func Await(what string, ask func(context.Context) (bool, error)) error {
	limit, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	for {
		ctx, done := context.WithTimeout(limit, 5*time.Second)
		yes, err := ask(ctx)
		done()
		if _, final := err.(Final); yes || final {
			return err
		}
		select {
		case <-limit.Done():
			return fmt.Errorf("waited for %v until %s: %v", Patience, what, err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

var given = struct {
	sync.Mutex
	ports map[int]bool
}{ports: map[int]bool{}}

// freeAddress is an address of 127.0.0.1 that nobody listens at. Its port is below those that the
// kernel gives to outgoing connections, so that none of them takes it before the node does.
// Each language has a port range of its own, because the suites run concurrently.
func freeAddress() (string, error) {
	given.Lock()
	defer given.Unlock()
	random := rand.New(rand.NewSource(time.Now().UnixNano()))
	for tries := 0; tries < 1000; tries++ {
		port := 2000 + random.Intn(2000)
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if given.ports[port] {
			continue
		}
		if listener, err := net.Listen("tcp", address); err == nil {
			given.ports[port] = true
			return address, listener.Close()
		}
	}
	return "", fmt.Errorf("no free port between 2000 and 4000")
}
