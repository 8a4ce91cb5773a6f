// Places the steps of a workflow. Import this module dynamically: most visits do not need the library.
import { graphlib, layout } from '@dagrejs/dagre';

/** The size of a step's box. */
const BOX = { width: 156, height: 48 };
/** A larger graph is neither readable nor quick to lay out. */
const MAX_STEPS = 60;
const MAX_EDGES = 200;

/** Each step's name with the names that it needs. */
export type Needs = [string, string[]][];
type Point = { x: number; y: number };

export type Drawing = {
  width: number;
  height: number;
  /** How far edges reach above or below that area. */
  overhang: number;
  boxes: (Point & typeof BOX & { name: string })[];
  edges: { from: string; to: string; path: string }[];
};

/** Returns the steps nearest to `center`, as many as can be drawn. Steps that are not connected to it come last. */
function nearest(needs: Needs, center: string): Set<string> {
  const neighbours = new Map(needs.map(([name, parents]) => [name, [...parents]]));
  for (const [name, parents] of needs) parents.forEach((parent) => neighbours.get(parent)?.push(name));
  const chosen = new Set<string>();
  const queue = new Set<string>();
  let edges = 0;
  for (const start of [center, ...neighbours.keys()]) {
    queue.add(start);
    for (const name of queue) {
      queue.delete(name);
      if (chosen.has(name) || !neighbours.has(name)) continue;
      const own = neighbours.get(name) ?? [];
      edges += own.filter((other) => chosen.has(other)).length;
      if (chosen.size === MAX_STEPS || edges > MAX_EDGES) return chosen;
      chosen.add(name);
      own.forEach((other) => chosen.has(other) || queue.add(other));
    }
  }
  return chosen;
}

/** Joins points with curves that leave and arrive horizontally. */
function curve(points: Point[]): string {
  const segments = points.map(({ x, y }, index) => {
    const previous = points[index - 1];
    return previous ? `C${(previous.x + x) / 2} ${previous.y} ${(previous.x + x) / 2} ${y} ${x} ${y}` : `M${x} ${y}`;
  });
  return segments.join('');
}

export function draw(needs: Needs, center: string): Drawing {
  const chosen = nearest(needs, center);
  const shown = needs.filter(([name]) => chosen.has(name));
  // The library keeps nodes in plain objects, where a name such as `constructor` is special.
  const key = (name: string): string => `step:${name}`;
  const links = shown.flatMap(([to, parents]) =>
    parents.filter((from) => chosen.has(from)).map((from) => ({ from, to })),
  );
  const graph = new graphlib.Graph().setGraph({ rankdir: 'LR', nodesep: 16, ranksep: 44, marginx: 4, marginy: 4 });
  shown.forEach(([name]) => graph.setNode(key(name), { ...BOX }));
  links.forEach(({ from, to }) => graph.setEdge(key(from), key(to), {}));
  layout(graph);

  const at = (name: string, dx: number, dy = 0): Point => ({
    x: graph.node(key(name)).x + dx,
    y: graph.node(key(name)).y + dy,
  });
  const edges = links.map(({ from, to }) => {
    // Every second inner point is in a column of steps that the edge must pass.
    const inner: Point[] = graph.edge(key(from), key(to)).points.slice(1, -1);
    const passes = inner
      .filter((_, index) => index % 2)
      .flatMap(({ x, y }) => [-1, 1].map((side) => ({ x: x + (side * BOX.width) / 2, y })));
    return { from, to, path: curve([at(from, BOX.width / 2), ...passes, at(to, -BOX.width / 2)]) };
  });
  // The library's size leaves out edges that pass above or below all steps.
  const heights = graph.edges().flatMap((edge) => graph.edge(edge).points.map(({ y }: Point) => y));
  const overhang = Math.max(0, ...heights.map((y) => Math.max(-y, y - (graph.graph().height ?? 0))));
  const boxes = shown.map(([name]) => ({ name, ...BOX, ...at(name, -BOX.width / 2, -BOX.height / 2) }));
  return { width: graph.graph().width ?? 0, height: graph.graph().height ?? 0, overhang, boxes, edges };
}
