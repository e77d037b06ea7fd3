// Lets the drill call a script's functions. Each call and each reply is one line of JSON.
import { createInterface } from "node:readline";

export async function serve(functions) {
  for await (const line of createInterface(process.stdin)) {
    const [name, ...parameters] = JSON.parse(line);
    const reply = await functions[name](...parameters).then(
      (result) => ({ result }),
      ({ message, code, outcome }) => ({ error: message, code, outcome }),
    );
    console.log(JSON.stringify(reply));
  }
}
