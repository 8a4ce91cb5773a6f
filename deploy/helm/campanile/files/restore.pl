# The init container that restores a pod's node: restore.pl CONFIG SOURCE [OPTIONS OF `campanile restore`]
#
# It must never give a node restored data once the new cluster has run: that node may have lost its volume, and with it
# votes that the others rely on. A member that does not respond may have run, so all members agree first, on their
# peer ports:
#
#   staged  The pod has restored into a folder that the node does not read.
#   ready   It has seen every other member staged or ready, with the same cluster id. So none of them has ever run.
#
# A ready pod moves the data into place once the others are ready too, or one of them runs.
#
# This is Perl because nothing else in the image can listen on a port. Use only the modules of Debian's perl-base.
use strict;
use warnings;
use File::Path qw(remove_tree);
use IO::Select;
use IO::Socket::IP;
use POSIX ();

my ($config, $source, @options) = @ARGV;
# The file that names the source of the node's data.
my $MARKER = 'restored-from';
my $TIMEOUT_SECONDS = 3;
my $listener;

$| = 1;
$SIG{PIPE} = 'IGNORE';
# A container's first process gets only the signals that it handles.
$SIG{TERM} = sub { stop_listening(); POSIX::_exit(143) };
$SIG{__DIE__} = sub { fail(@_) unless $^S };

sub fail {
    print STDERR 'restore: ', @_;
    stop_listening();
    POSIX::_exit(1);
}

sub campanile {
    open(my $pipe, '-|', 'campanile', @_) or die "cannot run campanile: $!\n";
    my $output = do { local $/; <$pipe> };
    close $pipe or die "`campanile $_[0]` failed, so the node does not start\n";
    return $output;
}

sub read_file {
    open(my $file, '<', $_[0]) or return '';
    local $/;
    return scalar <$file>;
}

sub sync_path {
    my $file;
    open($file, '<', $_[0]) and $file->sync or die "cannot sync $_[0]: $!\n";
}

sub write_file {
    my ($directory, $name, $text) = @_;
    my ($path, $file) = ("$directory/$name");
    open($file, '>', "$path.new") and print($file $text) and close($file) or die "cannot write $path: $!\n";
    sync_path("$path.new");
    rename("$path.new", $path) or die "cannot write $path: $!\n";
    sync_path($directory);
}

# The node's own view of its settings, so that `config`, `pods` and CAMPANILE_* variables all apply.
my $settings = campanile('serve', "--config=$config", '--print-config');
my %setting = $settings =~ /^(node|data|peer|join) = ["']?(.*?)["']?$/mg;
my ($node, $data) = @setting{qw(node data)};
my %members = ($settings =~ /^\[cluster\]\n((?:.+\n?)*)/m)[0] =~ /^(\d+) = "(.*)"$/mg;
my $cluster = join ',', map { "$_=$members{$_}" } sort { $a <=> $b } keys %members;
my @others = grep { $_ != $node } sort { $a <=> $b } keys %members;
my $staging = "$data/staged-restore";

# Answers the other members from a child process, because they ask while this one is asking them.
sub start_listening {
    my ($cluster_id) = @_;
    my $server = IO::Socket::IP->new(LocalAddr => $setting{peer}, Listen => 64, ReuseAddr => 1)
        or die "cannot listen on $setting{peer}: $@\n";
    $listener = fork // die "cannot fork: $!\n";
    return if $listener;
    while (1) {
        my $client = $server->accept or next;
        sysread($client, my $question, 256) if IO::Select->new($client)->can_read(1);
        syswrite($client, join(' ', 'restore', $node, $cluster_id, -e "$staging/ready" ? 'ready' : 'staged') . "\n");
    }
}

sub stop_listening {
    return unless $listener;
    kill 'KILL', $listener;
    waitpid $listener, 0;
    undef $listener;
}

# Returns a member's state (staged, ready, running or silent), and its cluster id. A running node answers the question
# with an error of TLS or HTTP/2.
sub ask {
    my ($id) = @_;
    my $socket = IO::Socket::IP->new(PeerAddr => $members{$id}, Timeout => $TIMEOUT_SECONDS) or return 'silent';
    syswrite($socket, "has this member been restored?\n");
    IO::Select->new($socket)->can_read($TIMEOUT_SECONDS) and sysread($socket, my $answer, 256) or return 'silent';
    return 'running' if $answer !~ /^restore /;
    return $answer =~ /^restore $id (\w+) (staged|ready)$/ ? ($2, $1) : 'silent';
}

sub refuse_running_cluster {
    my ($id) = @_;
    die "node $id is running at $members{$id}, and node $node has no data. A node is never restored into a running "
        . "cluster. If this pod lost its volume, replace its node under an unused id, with `join: true` in `pods`. To "
        . "restore the whole cluster, uninstall the release, delete its volume claims, and install it without `join`.\n";
}

# Waits until the other members have the same cluster id and are in one of the states. Returns the id of a member that
# is running instead, if there is one.
sub wait_for_others {
    my ($cluster_id, @states) = @_;
    my ($reported, %has_agreed) = ('');
    while (1) {
        my $report = '';
        for my $id (grep { !$has_agreed{$_} } @others) {
            my ($state, $their_id) = ask($id);
            return $id if $state eq 'running';
            if ($state eq 'silent') {
                $report .= "waiting for node $id at $members{$id}, which does not respond; see the log of its pod\n";
            } elsif ($their_id ne $cluster_id) {
                $report .= "node $id has restored another backup, or with other options. Name one backup in "
                    . "restore.source, as LOCATION/ID, and delete all pods\n";
            } elsif (grep { $_ eq $state } @states) {
                $has_agreed{$id} = 1;
            } else {
                $report .= "waiting for node $id to hear from all members\n";
            }
        }
        return if $report eq '';
        print $report if $report ne $reported;
        $reported = $report;
        sleep 1;
    }
}

# Restores into the staging folder, unless an earlier start has done so with the same settings. Returns the cluster id.
sub stage {
    my @arguments = ("--data=$staging", "--node=$node", "--cluster=$cluster", @options, '--', $source);
    if (read_file("$staging/arguments") ne "@arguments") {
        for my $id (@others) {
            refuse_running_cluster($id) if (ask($id))[0] eq 'running';
        }
        unlink "$staging/arguments";
        remove_tree($staging);
        print campanile('restore', @arguments);
        write_file($staging, $MARKER, "$source\n");
        write_file($staging, 'arguments', "@arguments");
    }
    return (read_file("$staging/node.json") =~ /"cluster":\s*"(\w+)"/)[0] // die "$staging has no cluster id\n";
}

# `state` comes first and `node.json` last: the node refuses a directory that has only the first.
sub move_into_place {
    for my $name (grep { -e "$staging/$_" } 'state', 'log', $MARKER, 'node.json') {
        rename("$staging/$name", "$data/$name") or die "cannot create $data/$name: $!\n";
        sync_path($data);
    }
    remove_tree($staging);
    print "node $node is restored from $source\n";
}

if (($setting{join} // '') eq 'true') {
    # The marker lets the pod start again after `join` is taken out of its settings.
    mkdir $data, 0750;
    write_file($data, $MARKER, "$source\n") unless -e "$data/$MARKER";
    print "node $node joins a cluster, so nothing is restored\n";
} elsif (-e "$data/node.json") {
    read_file("$data/$MARKER") eq "$source\n"
        or die "$data has a node's data that was not restored from $source. To keep it, remove restore.source. To "
        . "replace it, uninstall the release and delete all its volume claims first.\n";
    print "node $node was restored before, so nothing is restored\n";
} elsif (-e "$data/state" && -e "$staging/ready") {
    # An earlier start was interrupted while it moved the data.
    move_into_place();
} else {
    my $cluster_id = stage();
    start_listening($cluster_id);
    if (!-e "$staging/ready") {
        my $running = wait_for_others($cluster_id, 'staged', 'ready');
        refuse_running_cluster($running) if $running;
        write_file($staging, 'ready', '');
    }
    wait_for_others($cluster_id, 'ready');
    # The others may not have seen this member ready yet. They go on when they see its node running.
    stop_listening();
    move_into_place();
}
